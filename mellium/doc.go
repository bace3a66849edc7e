// Package mellium adds push notifications to a server that is built on
// mellium.im/xmpp. This comment has the steps for a small server. The folder
// examples/mellium has a whole one, and [Push in your server] has the steps for
// stream management, rooms and clusters.
//
// # Start and stop
//
// Create a [pushhost.Host] when the server starts:
//
//	host, _, err := pushhost.New(push.Config{
//		Host:      "example.com",
//		Publisher: publisher,
//		Store:     store, // see package store/sql
//		Logger:    slog.Default(),
//		Strict:    true, // logs your mistakes while you develop
//	}, push.New)
//
// The publisher must reach the apps' push services, which are on other domains.
// Use a [push.Router] if the server federates, a [Publisher] if it is connected
// to another server as a component, and otherwise a [pushlink.Link]. Most apps
// also send an IQ to their push service before they enable push. So route the
// clients' IQs for other domains, or pass them to [Session.Forward].
//
// A component must log in again whenever its stream ends, as examples/mellium
// does. Even a stranger's stanza can make mellium end that stream.
//
// When the server stops, end the clients' streams. Then call host.Close. Until
// it returns, keep routing publishes and their replies, or phones ring twice.
//
// # Announce push
//
// An app enables push only if it finds the feature in the disco#info of its
// account's bare JID, or for some apps in that of the domain. So add [Features]
// to the mux that answers both:
//
//	features := mellium.Features(push.Offer{Presence: true})
//	own := mux.New(stanza.NSClient, disco.Handle(), features)
//
// # Serve a client
//
// Limit the bytes that a client can send for its login, and then for each
// element, as examples/mellium does. mellium keeps a tag or a text of any size
// in memory, and [Read] can refuse it only after its end.
//
// Limit the login's time with conn.SetDeadline, and pass context.Background to
// mellium. If that context is canceled just after the login, mellium can still
// interrupt the connection. Keep the address that your function for
// xmpp.BindCustom returns, because stream.RemoteAddr is only the client's
// claim. Then let a [Session] serve the stream:
//
//	c := &mellium.Session{Stream: stream, JID: addr}
//	c.Push = host.Open(pushhost.Client{JID: addr.String()})
//	defer c.Push.Close()
//	err = c.Serve(handler) // in place of stream.Serve
//
// From then on, write with [Session.Send], and never to the stream. Send only
// queues a stanza, so a slow client blocks nobody. For code that needs an
// xmpp.Session, there is [Session.Sender].
//
// The Session answers the requests to enable and disable push. Your handler
// gets the other stanzas, and passes the IQs for the account or the domain to
// the mux above. If a new session replaces an old one, call host.Open before
// you end the old stream.
//
// # Ping the clients
//
// A phone stays silent while the server believes in its connection. So ping
// each client about once a minute, and disconnect one that stays silent for 30
// seconds after a ping. Its phone then rings for the messages that it may have
// missed. On a slow link, a ping can wait behind other stanzas, so spare a
// client that sends anything:
//
//	var heard atomic.Int64
//	c.Received = func(pushhost.Tokens) { heard.Add(1) } // before c.Serve
//
//	before := heard.Load()
//	iq := stanza.IQ{Type: stanza.GetIQ, ID: rand.Text(), To: addr}
//	c.Send(ping.IQ{IQ: iq}.TokenReader())
//	time.AfterFunc(30*time.Second, func() {
//		if heard.Load() == before {
//			c.Stream.Conn().SetDeadline(time.Now()) // ends c.Serve
//		}
//	})
//
// Your handler gets the answer, an IQ of type result or error. Drop it there.
//
// Also ping a client after you send it a message, unless that is only a chat
// state, or an earlier ping is unanswered. Otherwise a lost connection or a
// restart rings the phone for a message that it already has. Mark the ping as
// answered in c.Received, which is called before the answer is reported.
//
// An answer also confirms the messages that you have sent since its ping. If
// the connection dies within that round trip, the phone stays silent for them,
// and only an archive still has them.
//
// # Route messages
//
// Pass on whole messages, because a call or an encrypted message can lack a
// text. [Read] returns a message as tokens. Report it for its sender and for
// its recipient, if these are your users:
//
//	m, err := stanza.NewMessage(*start)
//	if m.To.String() == "" { // the message is for the sender's own account
//		m.To = m.From.Bare()
//	}
//	if m.ID == "" { // mellium would give each copy another ID
//		id := xml.Attr{Name: xml.Name{Local: "id"}, Value: rand.Text()}
//		start.Attr = append(start.Attr, id)
//	}
//	message, err := mellium.Read(t, start)
//	if sender := m.From.Bare(); !sender.Equal(m.To.Bare()) {
//		host.Message(sender.String(), "", message) // the sender has read the chat
//	}
//
//	// With an archive, pass the message's ID there instead of "".
//	account := m.To.Bare().String()
//	message = mellium.AddStanzaID(message, m.To, "") // also removes forged IDs
//	host.Message(account, "", message)
//	if !deliver(m.To, message) { // calls c.Send(message.TokenReader())
//		storeOffline(account, message)
//		host.Offline(account, message)
//	}
//
// A write succeeds even if the client hangs. So without an archive or stream
// management, keep each message that you would store offline, until c.Received
// is called after it. After c.Push.Close, send each kept message to a session
// of the account that has begun since that message. If there is none, store the
// message offline, and call host.Offline. The next login can then get a message
// twice.
//
// Also call host.Offline for each new subscription request, and host.SignOut
// when an account gets a new password or is deleted.
//
// # Test the server
//
// [github.com/xmpp-push/push/pushtest.Integration] logs devices in, and checks
// which of them are notified. It needs the domain example.com, and several
// sessions of one account. Its log (go test -v) names the stories that it has
// skipped.
//
// # Without pushhost
//
// [HandleRequests] and [HandleAffiliations] are for a server that raises the
// events of package push itself.
//
// [Push in your server]: https://github.com/xmpp-push/push/blob/main/docs/hosts.md
package mellium
