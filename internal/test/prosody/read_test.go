package prosody

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"strings"
)

func eachLine(b []byte, f func([]byte) error) error {
	s := bufio.NewScanner(bytes.NewReader(b))
	s.Buffer(nil, 1<<22)
	for s.Scan() {
		if err := f(s.Bytes()); err != nil {
			return fmt.Errorf("%w in %s", err, s.Bytes())
		}
	}
	return s.Err()
}

// isObserved reports whether a line describes a publish of the recorded server.
// Such a line contains only the ID of a stanza.
func isObserved(b []byte) bool { return bytes.Contains(b, []byte(`"type":"observed-push"`)) }

func (l *line) stanzas() []stanza {
	if l.Stanza != nil {
		return []stanza{*l.Stanza}
	}
	return l.Queue
}

func (c *comparison) readTrace(trace []byte) error {
	users, newest := map[string]string{}, map[string]string{}
	err := eachLine(trace, func(b []byte) error {
		if isObserved(b) {
			return nil
		}
		var l line
		if err := json.Unmarshal(b, &l); err != nil {
			return err
		}
		switch l.Type {
		case "config":
			c.replies = bytes.Contains(b, []byte(`"replies":"trace"`))
			return nil
		case "publish-result":
			return nil
		case "publish-error":
			a := address{l.User, l.Service, l.Node}
			if _, ok := c.failed[a]; !ok && l.ErrorType != "wait" {
				c.failed[a] = len(c.events)
			}
			return nil
		case "session-open":
			users[l.Session], _, _ = strings.Cut(l.JID, "/")
		}
		c.events = append(c.events, l)
		user := cmp.Or(l.User, users[l.Session])
		for _, s := range l.stanzas() {
			k := stanzaOf{user, s.ID}
			if s.XML != "" {
				newest[s.ID], c.xml[k] = s.XML, s.XML
			} else if c.xml[k] == "" {
				c.xml[k] = newest[s.ID]
			}
		}
		for _, s := range l.stanzas() {
			xml := c.xml[stanzaOf{user, s.ID}]
			if end := isCallEnd(xml); end && !s.Held || rings(xml) {
				c.calls[user] = append(c.calls[user],
					callEvent{len(c.events), s.ID, callID(xml), caller(user, xml), end})
			}
		}
		return nil
	})
	c.history = historyOf(c.events)
	return err
}

// prosodyLine is a line in the output of driver.lua.
type prosodyLine struct {
	At        int64  `json:"at"`
	Event     int    `json:"event"`
	User      string `json:"user"`
	Service   string `json:"service"`
	Node      string `json:"node"`
	Important bool   `json:"important"`
	Stanza    string `json:"stanza"`
	Class     string `json:"class"`
	Covered   []struct {
		Stanza string `json:"stanza"`
		Event  int    `json:"event"`
	} `json:"covered"`
	Session   string `json:"session"`
	Resumable int    `json:"resumable"`
}

func (c *comparison) readProsody(out []byte) error {
	notified := func(event int, n notice, at int64) {
		if c.prosody[event] == nil {
			c.prosody[event] = map[notice]int64{}
		}
		c.prosody[event][n] = at
	}
	return eachLine(out, func(b []byte) error {
		var l prosodyLine
		if err := json.Unmarshal(b, &l); err != nil {
			return err
		}
		switch {
		case l.Resumable != 0:
			return nil
		case l.Class != "":
			c.classes[stanzaOf{l.User, l.Stanza}] = l.Class
			return nil
		}
		c.batches = append(c.batches, l)
		a := address{l.User, l.Service, l.Node}
		if l.Stanza == "" {
			notified(l.Event, notice{address: a}, l.At)
		}
		for _, s := range l.Covered {
			notified(s.Event, notice{a, s.Stanza}, l.At)
		}
		return nil
	})
}

// indexDecisions sets c.decided.
func (c *comparison) indexDecisions() error {
	for i := range c.decisions {
		d := &c.decisions[i]
		if len(d.stanzas) == 0 {
			d.stanzas = []string{""}
		}
		if c.decided[d.event] == nil {
			c.decided[d.event] = map[address]*decision{}
		}
		if c.decided[d.event][d.address] != nil {
			return fmt.Errorf("event %d has two decisions for %v", d.event, d.address)
		}
		c.decided[d.event][d.address] = d
	}
	return nil
}
