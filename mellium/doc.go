// Package mellium adds push notifications to a server that is built on
// mellium.im/xmpp. The folder examples/mellium has such a server.
//
// A [Session] serves a client's stream, and reports it to package pushhost:
//
//	c := &mellium.Session{Stream: stream, JID: addr}
//	c.Push = host.Open(pushhost.Client{JID: addr.String()})
//	defer c.Push.Close()
//	c.Serve(mux.New(stanza.NSClient, disco.Handle(), mellium.Features(offer)))
//
// The server reports each message before it delivers it:
//
//	message, err := mellium.Read(t, start)
//	message = mellium.AddStanzaID(message, account, archiveID)
//	host.Message(account.String(), archiveID, message)
//	c.Send(message.TokenReader())
//
// A [Publisher] publishes over a stream to a component or another server.
//
// [HandleRequests] and [HandleAffiliations] are for a server that raises the
// events of package push itself, without pushhost.
package mellium
