package pushtest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/xmpp-push/push"
)

// server is a minimal server without streams and rosters. All data is in one
// map.
type server struct {
	testing.TB
	// mistake is the name of its mistake, if any.
	mistake string
	engine  *push.Engine
	router  *push.Router

	restarted bool

	accounts map[string][]*device // devices by bare JID, from the first session on
	received map[string]bool      // IDs of messages that a device has acknowledged
	ids      int
}

type device struct {
	*server
	session    push.SessionID
	resource   string
	cut, stall bool
	unacked    []push.Stanza
}

func newServer(t testing.TB, service func([]byte) [][]byte, mistake string) *server {
	s := &server{
		TB: t, mistake: mistake, accounts: make(map[string][]*device),
		received: make(map[string]bool),
	}
	s.router = &push.Router{Host: Host, Send: func(_ context.Context, _ string, iq []byte) error {
		if mistake == "nothing can be sent" {
			return errors.New("no route")
		}
		for _, reply := range service(iq) {
			if mistake == "replies are lost" ||
				mistake == "errors are lost" && strings.Contains(string(reply), `type="error"`) {
				continue
			}
			if _, err := s.router.HandleReply(reply); err != nil {
				return err
			}
		}
		return nil
	}}
	s.start()
	t.Cleanup(func() { s.engine.Close(context.Background()) })
	return s
}

func (s *server) start() {
	var err error
	if s.engine, err = push.New(push.Config{
		Host: Host, Store: push.NewMemoryStore(), Publisher: s.router, Strict: true,
	}); err != nil {
		s.Fatal(err)
	}
}

func (s *server) raise(ev push.Event) {
	if offline, ok := ev.(push.Offline); ok && s.mistake == "accounts have two spellings" {
		offline.Account = strings.ToUpper(offline.Account)
		ev = offline
	}
	if s.mistake == "no "+ev.Name() || s.restarted && ev.Name() == "acknowledged" {
		return
	}
	if _, err := s.engine.Handle(context.Background(), ev); err != nil &&
		!errors.Is(err, push.ErrMisuse) {
		s.Error(err)
	}
}

// own returns an account in the server's spelling, which is not normalised.
func own(jid string) string { return strings.Replace(jid, "@"+Host, "@Example.com", 1) }

func (s *server) Connect(account, resource string) Device {
	jid := own(account + "@" + Host)
	if s.mistake == "accounts have no domain" {
		jid = account
	}
	if s.mistake == notAcknowledged && !s.restarted && strings.HasPrefix(account, "juliet-3-") {
		s.engine.Close(context.Background())
		s.start()
		s.restarted = true
	}
	s.ids++
	d := &device{
		server: s, session: push.SessionID{Account: jid, ID: fmt.Sprint("s", s.ids)},
		resource: resource,
	}
	s.accounts[jid] = append(s.accounts[jid], d)
	s.raise(push.SessionOpen{Session: d.session, JID: own(account+"@"+Host) + "/" + resource})
	return d
}

func (s *server) Resume(d Device) {
	dev := d.(*device)
	s.raise(push.HibernationEnd{Session: dev.session})
	var ids []string
	for _, st := range dev.unacked {
		ids = append(ids, st.ID)
	}
	if len(ids) > 0 {
		s.raise(push.Acknowledged{Session: dev.session, IDs: ids})
	}
	dev.cut, dev.stall, dev.unacked = false, false, nil
}

func (s *server) Say(account string, joined []Device, message []byte) {
	jid := own(account + "@" + Host)
	s.ids++
	st, err := push.ParseStanza(fmt.Sprint("r", s.ids),
		[]byte(strings.Replace(string(message), "<message",
			`<message from="ball@rooms.example.com/Tybalt" to="`+jid+`"`, 1)))
	if err != nil {
		s.Fatal(err)
	}
	ev := push.RoomMessage{Account: jid, Stanza: st}
	for _, d := range joined {
		ev.Joined = append(ev.Joined, d.(*device).session.ID)
	}
	switch s.mistake {
	case "RoomMessage is raised without Joined":
		s.raise(push.RoomMessage{Account: jid, Stanza: st})
	case "room messages raise nothing":
	default:
		s.raise(ev)
	}
	for _, d := range joined {
		d.(*device).take(st)
	}
}

// take queues a stanza if the device does not acknowledge it.
func (d *device) take(st push.Stanza) {
	if d.cut || d.stall {
		d.unacked = append(d.unacked, st)
	} else if d.mistake != "Offline is raised for received messages" {
		d.received[st.ID] = true
	}
	if d.cut && d.mistake != "messages go to connected sessions only" &&
		d.mistake != offlineInstead ||
		d.mistake == "StanzaQueued is raised for connected sessions" {
		d.raise(push.StanzaQueued{Session: d.session, Stanza: st})
	}
}

func (s *server) Route(stanza []byte) {
	id := ""
	st, err := push.ParseStanza("", stanza)
	if err != nil {
		s.Fatal(err)
	}
	st.From, st.To = own(st.From), own(st.To)
	// name returns the ID of the stanza. Each event about the stanza calls it.
	name := func() string {
		if s.mistake == "Stanza.ID is the id attribute" {
			return st.MessageID
		}
		if id == "" || s.mistake == "each copy of a message has another ID" {
			s.ids++
			id = fmt.Sprint("m", s.ids)
		}
		return id
	}
	if from, _, _ := strings.Cut(st.From, "/"); s.accounts[from] != nil && st.Body != "" {
		st.ID = name()
		ev := push.ArchiveAdded{Account: from, Stanza: st}
		if s.mistake == "sent messages look like received ones" {
			ev.Stanza.To = from
		}
		s.raise(ev)
	}
	devices, ok := s.accounts[st.To]
	if !ok {
		return
	}
	if from, _, _ := strings.Cut(st.From, "/"); s.mistake == "Offline has the sender's account" &&
		s.accounts[from] != nil && len(devices) == 0 {
		st.ID = name()
		s.raise(push.Offline{Account: from, Stanza: st})
		return
	}
	call := st.Content == push.ContentCall ||
		st.Content == push.ContentCallEnd && s.mistake != "the end of a call raises nothing"
	if call || st.Class != push.ClassPlain && s.mistake != archiveless &&
		s.mistake != offlineInstead {
		st.ID = name()
		s.raise(push.ArchiveAdded{Account: st.To, Stanza: st})
	}
	if len(devices) == 0 || s.mistake == offlineInstead &&
		!slices.ContainsFunc(devices, func(d *device) bool { return !d.cut }) {
		if st.Class != push.ClassPlain {
			st.ID = name()
			s.raise(push.Offline{Account: st.To, Stanza: st})
		}
		return
	}
	for _, d := range devices {
		st.ID = name()
		d.take(st)
		if s.mistake == "Offline is raised for connected sessions" {
			s.raise(push.Offline{Account: st.To, Stanza: st})
		}
	}
}

func (d *device) Send(stanza []byte) {
	if q, err := push.ParseRequest(d.session, stanza); err == nil {
		if d.mistake == "a disable without a node is ignored" {
			if ev, ok := q.Event.(push.PushDisable); ok && ev.Node == "" {
				return
			}
		}
		if d.mistake == "options are lost" {
			if ev, ok := q.Event.(push.PushEnable); ok {
				ev.Options = nil
				q.Event = ev
			}
		}
		if a := q.Answer(context.Background(), d.engine); a.Refusal != nil {
			d.Errorf("refused: %v", a.Refusal)
		}
		return
	}
	if d.mistake == "sent stanzas have no From" {
		if st, err := push.ParseStanza("sent", stanza); err == nil {
			d.raise(push.ArchiveAdded{Account: d.session.Account, Stanza: st})
		}
	}
	d.Route([]byte(strings.Replace(string(stanza), "<message",
		`<message from="`+d.session.Account+"/"+d.resource+`"`, 1)))
}

func (d *device) Stall() { d.stall = true }

func (d *device) Cut() {
	d.cut = true
	ev := push.HibernationStart{Session: d.session, Stanzas: slices.Clone(d.unacked)}
	if d.mistake == "HibernationStart lists no stanzas" {
		ev.Stanzas = nil
	}
	d.raise(ev)
}

func (d *device) Close() {
	all := d.accounts[d.session.Account]
	d.accounts[d.session.Account] = slices.DeleteFunc(all, func(o *device) bool { return o == d })
	if !d.cut && len(d.unacked) > 0 {
		d.raise(push.AckDelayed{Session: d.session, Stanzas: d.unacked})
	}
	d.raise(push.SessionClose{Session: d.session})
	for _, st := range d.unacked {
		if d.mistake == "each copy of a message has another ID" {
			st.ID += "-offline"
		}
		if len(d.accounts[d.session.Account]) == 0 && st.Class != push.ClassPlain &&
			!d.received[st.ID] {
			d.raise(push.Offline{Account: d.session.Account, Stanza: st})
		}
	}
}

func TestIntegration(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		Integration(t, func(t testing.TB, service func([]byte) [][]byte) Server {
			return newServer(t, service, "")
		})
	})
}

// archiveless is only a mistake if the server does not report it.
const archiveless = "no archive"

type withoutArchive struct{ *server }

func (withoutArchive) Archiveless() {}

// TestIntegrationWithoutArchive tests a server that only has offline storage.
func TestIntegrationWithoutArchive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		Integration(t, func(t testing.TB, service func([]byte) [][]byte) Server {
			return withoutArchive{newServer(t, service, archiveless)}
		})
	})
}

// withoutResumption is a server on which a session ends with its connection.
type withoutResumption struct{ *server }

type shortDevice struct {
	*device
	account string
	ended   bool
}

func (s withoutResumption) Connect(account, resource string) Device {
	return &shortDevice{device: s.server.Connect(account, resource).(*device), account: account}
}

func (s withoutResumption) Resume(d Device) {
	*d.(*shortDevice) = *s.Connect(d.(*shortDevice).account,
		d.(*shortDevice).resource).(*shortDevice)
}

func (s withoutResumption) Say(account string, joined []Device, message []byte) {
	var connected []Device // a device leaves its rooms when its session ends
	for _, d := range joined {
		if d := d.(*shortDevice); !d.ended {
			connected = append(connected, d.device)
		}
	}
	s.server.Say(account, connected, message)
}

func (d *shortDevice) Cut() { d.Close() }

func (d *shortDevice) Close() {
	if !d.ended {
		d.device.Close()
	}
	d.ended = true
}

// TestIntegrationWithoutResumption tests a server without stream management.
func TestIntegrationWithoutResumption(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		Integration(t, func(t testing.TB, service func([]byte) [][]byte) Server {
			return withoutResumption{newServer(t, service, "")}
		})
	})
}

// withNeither has neither an archive nor stream management.
type withNeither struct{ withoutResumption }

func (withNeither) Archiveless() {}
func (withNeither) Unresumable() {}

func TestIntegrationWithNeither(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		Integration(t, func(t testing.TB, service func([]byte) [][]byte) Server {
			return withNeither{withoutResumption{newServer(t, service, archiveless)}}
		})
	})
}

// withRooms is a server whose users can join rooms of other servers.
type withRooms struct {
	*server
	nicks map[string][]string // by account
}

func (withRooms) RemoteRooms() {}

func (s withRooms) Route(stanza []byte) {
	s.ids++
	st, _ := push.ParseStanza(fmt.Sprint("r", s.ids), stanza)
	account, resource, _ := strings.Cut(own(st.To), "/")
	room, nick, _ := strings.Cut(st.From, "/")
	leaves := strings.Contains(string(stanza), "unavailable")
	switch {
	case room != remoteRoomJID:
		s.server.Route(stanza)
	case st.Kind == push.KindMessage:
		st.Info = &push.ChatInfo{Nicks: s.nicks[account]}
		for _, d := range s.accounts[account] {
			if d.resource == resource {
				d.take(st)
			}
		}
	case leaves && s.mistake == "all clients leave":
		s.nicks[account] = nil
	case leaves && s.mistake != "no client leaves":
		s.nicks[account] = slices.DeleteFunc(s.nicks[account], func(n string) bool {
			return n == nick
		})
	case s.mistake == "one nickname":
		s.nicks[account] = []string{nick}
	default:
		s.nicks[account] = append(s.nicks[account], nick)
	}
}

func TestIntegrationOfNicknames(t *testing.T) {
	for mistake, want := range map[string]string{
		"":                  "",
		"one nickname":      "a message under the phone's nickname: unexpected alert",
		"all clients leave": "of the phone, which has stayed: unexpected alert",
		"no client leaves":  "forget a nickname when its client leaves",
	} {
		synctest.Test(t, func(t *testing.T) {
			got := failing(t, func(t testing.TB) {
				Integration(t, func(t testing.TB, service func([]byte) [][]byte) Server {
					return withRooms{newServer(t, service, mistake), make(map[string][]string)}
				})
			})
			if !strings.Contains(got, want) || want == "" && got != "" {
				t.Errorf("%s: Integration reported these failures:\n%s\nwant %q", mistake,
					got, want)
			}
		})
	}
}

// offlineInstead is the mistake of a server without an archive that stores
// messages for hibernated sessions offline, instead of queueing them.
const offlineInstead = "no archive, and no queue for hibernated sessions"

// TestIntegrationOfflineInstead checks that the test only reports what such a
// server must change.
func TestIntegrationOfflineInstead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		got := failing(t, func(t testing.TB) {
			Integration(t, func(t testing.TB, service func([]byte) [][]byte) Server {
				return withoutArchive{newServer(t, service, offlineInstead)}
			})
		})
		for line := range strings.SplitSeq(got, "\n") {
			// The tablet of that scenario is notified when its session ends.
			if !strings.Contains(line, "raise StanzaQueued") &&
				!strings.Contains(line, "both sessions end") {
				t.Errorf("want only failures that tell the server to raise StanzaQueued, got:\n%s",
					got)
			}
		}
	})
}

// notAcknowledged is the mistake of a server that restarts during the test, and
// raises no Acknowledged from then on.
const notAcknowledged = "no acknowledged after a restart"

// TestIntegrationFindsMistakes tests a server for each mistake.
func TestIntegrationFindsMistakes(t *testing.T) {
	for mistake, want := range map[string]string{
		"no session-open":                               "a message to a connected phone: unexpected alert",
		"no session-close":                              "SessionClose when a session ends",
		"no hibernation-start":                          "list it in HibernationStart",
		"no hibernation-end":                            "hibernates already",
		"no stanza-queued":                              "neither StanzaQueued nor Offline was raised",
		"messages go to connected sessions only":        "StanzaQueued",
		"no ack-delayed":                                "raise AckDelayed before SessionClose",
		"Offline is raised for received messages":       "raise no Offline for a message that a client has acknowledged",
		"no acknowledged":                               "Acknowledged was never raised",
		"RoomMessage is raised without Joined":          "in Joined",
		"room messages raise nothing":                   "raise RoomMessage",
		archiveless:                                     "and a phone that is not: no alert",
		"no archive-added":                              "raise ArchiveAdded",
		"each copy of a message has another ID":         "unexpected alert",
		"sent messages look like received ones":         "the laptop sends a message: unexpected alert",
		"StanzaQueued is raised for connected sessions": "a message to a connected phone: unexpected alert",
		"Offline is raised for connected sessions":      "a message to a connected phone: unexpected alert",
		"HibernationStart lists no stanzas":             "with a message on the way: no alert",
		"a disable without a node is ignored":           "after push was disabled for all",
		"options are lost":                              "options and addresses",
		"replies are lost":                              "Router.HandleReply",
		"Stanza.ID is the id attribute":                 "a message of mercutio@example.net/street: no alert",
		"Offline has the sender's account":              "to another account here: no alert",
		"the end of a call raises nothing":              "the caller gives up, so both devices stop ringing: no silent push",
		"accounts have two spellings":                   "spell an account in the same way in every event",
		"sent stanzas have no From":                     "has no From",
		"accounts have no domain":                       "is not a full JID of account",
		"nothing can be sent":                           "no route",
		"errors are lost":                               "pass IQ errors",
		notAcknowledged:                                 "Acknowledged was never raised",
	} {
		t.Run(mistake, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				got := failing(t, func(t testing.TB) {
					Integration(t, func(t testing.TB, service func([]byte) [][]byte) Server {
						return newServer(t, service, mistake)
					})
				})
				if !strings.Contains(got, want) {
					t.Errorf("Integration reported these failures:\n%s\nwant one that contains %q",
						got, want)
				}
			})
		})
	}
}
