package main

import (
	"bytes"
	"encoding/xml"
	"errors"
	"fmt"
	"html"
	"io"
	"slices"
	"strings"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/addr"
	"github.com/xmpp-push/push/wishes"
)

// This file reads the column "options" of an import.
//
// Package push ignores unknown parts of a client's request, as XMPP requires.
// In an import, that could silently drop a phone's secret, and the push service
// would refuse each notification. So anything unknown is an error here.

const (
	nsForm      = "jabber:x:data"
	nsPubSub    = "http://jabber.org/protocol/pubsub"
	nsXML       = "http://www.w3.org/XML/1998/namespace"
	nsMuted     = "tigase:push:filter:muted:0"
	nsGroupchat = "tigase:push:filter:groupchat:0"
)

// A place is an element together with the local name of its parent. The field
// parent is empty for an element at the top level.
type place struct{ parent, space, local string }

// A content describes what an element can have besides its children.
type content struct {
	text  bool
	attrs []string
}

// known contains the elements that options can consist of.
var known = map[place]content{
	{"", nsForm, "x"}:          {attrs: []string{"type"}},
	{"x", nsForm, "field"}:     {attrs: []string{"var", "type", "label"}},
	{"field", nsForm, "value"}: {text: true},

	// These parts of a form are only for people to read, and so is the label of
	// a field (XEP-0004 §3).
	{"x", nsForm, "title"}:        {text: true},
	{"x", nsForm, "instructions"}: {text: true},
	{"field", nsForm, "desc"}:     {text: true},
	{"field", nsForm, "required"}: {},

	{"", "tigase:push:encrypt:0", "encrypt"}: {text: true, attrs: []string{"alg", "max-size"}},

	{"", "tigase:push:priority:0", "priority"}:                    {},
	{"", "tigase:push:jingle:0", "jingle"}:                        {},
	{"", "tigase:push:filter:ignore-unknown:0", "ignore-unknown"}: {},

	{"", nsMuted, "muted"}:             {},
	{"muted", nsMuted, "item"}:         {attrs: []string{"jid"}},
	{"", nsGroupchat, "groupchat"}:     {},
	{"groupchat", nsGroupchat, "room"}: {attrs: []string{"jid", "allow", "nick"}},
}

var errNotXML = errors.New("options is not well-formed XML, or a value has a control character")

// parseEnable returns the event for a client's request with these values.
func parseEnable(account string, key push.Key, options string) (push.PushEnable, error) {
	o := optionReader{key: key, rooms: make(map[string]wishes.Room)}
	if err := o.read(options); err != nil {
		return push.PushEnable{}, err
	}
	iq := fmt.Appendf(nil,
		`<iq type="set" id="i"><enable xmlns="%s" jid="%s" node="%s"%s>%s</enable></iq>`,
		push.NS, html.EscapeString(key.Service), html.EscapeString(key.Node), o.attrs, o.children)
	request, err := push.ParseRequest(push.SessionID{Account: account}, iq)
	if err != nil {
		return push.PushEnable{}, errNotXML
	}
	if request.Refusal != nil {
		return push.PushEnable{}, fmt.Errorf("service, node or options is wrong: %s",
			request.Refusal.Text["en"])
	}
	return request.Event.(push.PushEnable), nil
}

// An optionReader checks options. It also removes an <enable/> or
// <publish-options/> around them, since servers store options in either way.
type optionReader struct {
	key push.Key // from the columns service and node

	open     []place // the current element and its parents, without wrappers
	attrs    []byte  // the options among the attributes of an <enable/>
	children []byte  // the other options

	rooms map[string]wishes.Room // by JID
}

func (o *optionReader) read(options string) error {
	d := xml.NewDecoder(strings.NewReader(options))
	for {
		begin := d.InputOffset()
		token, err := d.Token()
		if err == io.EOF {
			return nil
		}
		if err != nil {
			return errNotXML
		}
		depth := len(o.open)
		if err := o.check(token); err != nil {
			return err
		}
		if depth > 0 || len(o.open) > 0 {
			o.children = append(o.children, options[begin:d.InputOffset()]...)
		}
	}
}

func (o *optionReader) check(token xml.Token) error {
	var current place
	if len(o.open) > 0 {
		current = o.open[len(o.open)-1]
	}
	switch t := token.(type) {
	case xml.StartElement:
		if len(o.open) == 0 && isWrapper(t.Name) {
			return o.readWrapper(t)
		}
		p := place{parent: current.local, space: t.Name.Space, local: t.Name.Local}
		if _, ok := known[p]; !ok {
			return fmt.Errorf("options has an element %.40q that would not be stored; "+
				"check its xmlns and its place, or remove it", p.local)
		}
		o.open = append(o.open, p)
		if err := checkAttributes(t, known[p].attrs...); err != nil {
			return err
		}
		return o.checkListed(t)
	case xml.EndElement:
		if len(o.open) > 0 {
			o.open = o.open[:len(o.open)-1]
		}
	case xml.CharData:
		if !known[current].text && len(bytes.TrimSpace(t)) > 0 {
			return errors.New("options is not a form such as <x xmlns='jabber:x:data'>, " +
				"or has text outside of a <value>")
		}
	}
	return nil
}

func isWrapper(name xml.Name) bool {
	switch name {
	case xml.Name{Local: "enable"}, xml.Name{Space: push.NS, Local: "enable"}:
		return true
	case xml.Name{Local: "publish-options"}, xml.Name{Space: push.NS, Local: "publish-options"},
		xml.Name{Space: nsPubSub, Local: "publish-options"}:
		return true
	}
	return false
}

// checkAttributes refuses the attributes of e that are not listed in names. It
// permits declarations of namespaces, and the language.
func checkAttributes(e xml.StartElement, names ...string) error {
	for _, a := range e.Attr {
		switch {
		case a.Name == xml.Name{Local: "xmlns"}, a.Name.Space == "xmlns":
		case a.Name == xml.Name{Space: nsXML, Local: "lang"}:
		case a.Name.Space != "" || !slices.Contains(names, a.Name.Local):
			return fmt.Errorf("options has an attribute %.40q of <%s/> that would not be stored; "+
				"check its name, or remove it", a.Name.Local, e.Name.Local)
		}
	}
	return nil
}

// readWrapper keeps the options among the attributes of a wrapper.
func (o *optionReader) readWrapper(wrapper xml.StartElement) error {
	for _, a := range wrapper.Attr {
		switch a.Name {
		case xml.Name{Local: "jid"}:
			if !strings.EqualFold(a.Value, o.key.Service) {
				return errors.New("options names another push service than the column service")
			}
		case xml.Name{Local: "node"}:
			if a.Value != o.key.Node {
				return errors.New("options names another node than the column node")
			}
		case xml.Name{Local: "away"}:
			if !slices.Contains([]string{"true", "1", "false", "0"}, a.Value) {
				return errors.New("options has an attribute away that is not true or false")
			}
			o.attrs = fmt.Appendf(o.attrs, ` away="%s"`, a.Value)
		case xml.Name{Local: "name"}:
			o.attrs = fmt.Appendf(o.attrs, ` name="%s"`, html.EscapeString(a.Value))
		}
	}
	return checkAttributes(wrapper, "jid", "node", "away", "name")
}

// checkListed refuses a muted chat or a room that package push would ignore.
func (o *optionReader) checkListed(e xml.StartElement) error {
	if e.Name.Local != "item" && e.Name.Local != "room" {
		return nil
	}
	jid, err := addr.Parse(attribute(e, "jid"))
	if err != nil || jid == "" {
		return errors.New("options lists a muted chat or a room without a valid jid")
	}
	if e.Name.Local == "item" {
		return nil
	}
	room := wishes.Room{Room: addr.Bare(jid), Nick: attribute(e, "nick")}
	if room.Allow.UnmarshalText([]byte(attribute(e, "allow"))) != nil {
		return errors.New("options lists a room whose allow is not always, mentioned or never")
	}
	if other, ok := o.rooms[room.Room]; ok && other != room {
		return errors.New("options lists a room twice with different values")
	}
	o.rooms[room.Room] = room
	return nil
}

func attribute(e xml.StartElement, name string) string {
	for _, a := range e.Attr {
		if a.Name == (xml.Name{Local: name}) {
			return a.Value
		}
	}
	return ""
}
