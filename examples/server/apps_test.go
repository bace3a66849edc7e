package main

import (
	"cmp"
	"crypto/aes"
	"crypto/cipher"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"mellium.im/sasl"

	"github.com/xmpp-push/push/internal/test/peer"
	"github.com/xmpp-push/push/internal/wire/element"
)

// This file imitates the apps Conversations, Monal, Siskin and Snikket. The
// steps of their logins come first.

// appService is the domain of the apps' push service.
const appService = "apps.localhost"

// An app is Juliet's phone. It writes XML as the test gives it, and reads only
// when the test waits for something. It is no peer.Client, because the tests
// check each step of a login, in the words and the order of a real app.
type app struct {
	t          *testing.T
	w          *world
	romeo      *peer.Client
	tlsVersion uint16
	publishes  chan *element.Element // what the push service has received

	conn net.Conn
	in   *element.Reader

	resumeID string
	handled  int                // stanzas since stream management was enabled
	inbox    []*element.Element // the stanzas of all connections
}

// withApp runs a test in virtual time, once for each version of TLS.
func withApp(t *testing.T, test func(t *testing.T, a *app)) {
	for _, version := range []uint16{tls.VersionTLS13, tls.VersionTLS12} {
		t.Run(tls.VersionName(version), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				test(t, newApp(t, version))
			})
		})
	}
}

func newApp(t *testing.T, tlsVersion uint16) *app {
	w := newWorld(t, 2)
	require.NoError(t, w.srv.UseTLS())
	a := &app{
		t:          t,
		w:          w,
		romeo:      w.connect("romeo", "balcony"),
		tlsVersion: tlsVersion,
		publishes:  make(chan *element.Element, 100),
	}
	requests := make(chan *element.Element, 100)
	service, err := peer.ConnectComponent(pipe(w.srv.ServeComponent), appService, "secret",
		func(iq *element.Element) { requests <- iq })
	require.NoError(t, err)
	go func() {
		for {
			select {
			case iq := <-requests:
				service.Send(a.answerAsService(iq))
			case <-t.Context().Done():
				return
			}
		}
	}()
	return a
}

// answerAsService accepts each publish, and each command to register a device.
func (a *app) answerAsService(iq *element.Element) *element.Element {
	if pubsub := iq.Child(nsPubsub, "pubsub"); pubsub != nil {
		a.publishes <- pubsub
		return element.Result(iq)
	}
	form := element.Form("result", "", "node", "n1", "secret", "s3")
	return element.Result(iq, element.New(nsCommands, "command").Add(form))
}

// published waits for the next publish, and returns its element <pubsub/>.
func (a *app) published() *element.Element {
	a.t.Helper()
	select {
	case pubsub := <-a.publishes:
		return pubsub
	case <-time.After(time.Minute):
		a.t.Fatal("nothing was published")
		return nil
	}
}

// send writes XML. Like a socket with a buffer, it does not wait for the server
// to read all of it.
func (a *app) send(format string, args ...any) {
	go fmt.Fprintf(a.conn, format, args...)
	settle()
}

// next reads an element, which must have the given name.
func (a *app) next(local string) *element.Element {
	a.t.Helper()
	a.conn.SetReadDeadline(time.Now().Add(time.Minute))
	e, err := a.in.Next()
	require.NoError(a.t, err, "waiting for <%s/>", local)
	require.Equal(a.t, local, e.Name.Local, "got %s", e)
	return e
}

// open begins a stream, and returns its features. The app sends pipelined right
// after its header.
func (a *app) open(pipelined string) *element.Element {
	a.t.Helper()
	a.send("%s", streamHeader+pipelined)
	_, err := a.in.Header()
	require.NoError(a.t, err)
	return a.next("features")
}

// connect makes a new connection with STARTTLS.
func (a *app) connect() {
	a.t.Helper()
	a.conn = pipe(a.w.srv.ServeClient)
	a.in = element.NewReader(a.conn)
	require.NotNil(a.t, a.open("").Child(nsTLS, "starttls"))
	a.send(`<starttls xmlns='%s'/>`, nsTLS)
	a.next("proceed")

	certificate, err := a.w.srv.certificate.get()
	require.NoError(a.t, err)
	roots := x509.NewCertPool()
	roots.AddCert(certificate.Leaf)
	cfg := &tls.Config{ServerName: "localhost", RootCAs: roots, MaxVersion: a.tlsVersion}
	conn := tls.Client(a.conn, cfg)
	require.NoError(a.t, conn.Handshake())
	a.conn = conn
	a.in = element.NewReader(conn)
}

// drop acknowledges what has arrived, and loses the connection.
func (a *app) drop() {
	a.read()
	a.conn.(*tls.Conn).NetConn().Close()
	settle()
}

// logOut closes the stream, which ends the session.
func (a *app) logOut() {
	a.read()
	a.send("</stream:stream>")
	a.conn.(*tls.Conn).NetConn().Close()
	a.resumeID = ""
	settle()
}

// A scramClient is the app's side of SCRAM-SHA-256.
type scramClient struct {
	space    string // nsSASL or nsSASL2
	plus     bool
	header   string // such as "n,,"
	binding  []byte // the data of the channel binding
	grease   bool   // whether both messages have an unknown attribute
	password string // if empty, the right one
}

// withExporter returns a client that binds its login to the app's connection.
func (a *app) withExporter() scramClient {
	state := a.conn.(*tls.Conn).ConnectionState()
	data, err := state.ExportKeyingMaterial("EXPORTER-Channel-Binding", nil, 32)
	require.NoError(a.t, err)
	return scramClient{space: nsSASL2, plus: true, header: "p=tls-exporter,,", binding: data}
}

func encode(s string) string { return base64.StdEncoding.EncodeToString([]byte(s)) }

func (c scramClient) firstBare() string {
	if c.grease {
		return "n=juliet,r=abc,g=grease"
	}
	return "n=juliet,r=abc"
}

// request returns the element that begins the login. With XEP-0388, it contains
// the XML in inline.
func (c scramClient) request(inline string) string {
	mechanism := "SCRAM-SHA-256"
	if c.plus {
		mechanism += "-PLUS"
	}
	first := encode(c.header + c.firstBare())
	if c.space == nsSASL {
		return fmt.Sprintf(`<auth xmlns='%s' mechanism='%s'>%s</auth>`, nsSASL, mechanism, first)
	}
	return fmt.Sprintf(`<authenticate xmlns='%s' mechanism='%s'>
		<initial-response>%s</initial-response>%s</authenticate>`,
		nsSASL2, mechanism, first, inline)
}

// respond answers the server's challenge, and returns the final message that a
// server with the same password would send.
func (a *app) respond(c scramClient) string {
	a.t.Helper()
	challenge, err := decodeSASL(a.next("challenge").Text())
	require.NoError(a.t, err)
	parts := strings.Split(challenge, ",")
	require.Len(a.t, parts, 3)
	require.True(a.t, strings.HasPrefix(parts[0], "r=abc"))
	salt, err := base64.StdEncoding.DecodeString(strings.TrimPrefix(parts[1], "s="))
	require.NoError(a.t, err)
	require.Equal(a.t, "i=4096", parts[2])

	final := "c=" + encode(c.header+string(c.binding)) + "," + parts[0]
	if c.grease {
		final += ",x=grease"
	}
	salted := sasl.SCRAMSaltPassword(sha256.New, []byte(cmp.Or(c.password, "pw")), salt, 4096)
	proof, signature := scramSign(sha256.New, salted, c.firstBare()+","+challenge+","+final)
	a.send(`<response xmlns='%s'>%s</response>`, c.space, encode(final+",p="+encode(string(proof))))
	return "v=" + encode(string(signature))
}

// finishLogin continues a login after its request, and returns <success/>.
func (a *app) finishLogin(c scramClient) *element.Element {
	a.t.Helper()
	want := encode(a.respond(c))
	success := a.next("success")
	got := success.Text() + success.Child(nsSASL2, "additional-data").Text()
	require.Equal(a.t, want, got, "the server's signature")
	return success
}

// texts returns the texts of an element's children that have a name.
func texts(e *element.Element, local string) []string {
	var all []string
	for _, child := range e.Children() {
		if child.Name.Local == local {
			all = append(all, child.Text())
		}
	}
	return all
}

// requireExporter checks that the features offer a login with channel binding.
func (a *app) requireExporter(features *element.Element) {
	a.t.Helper()
	offered := texts(features.Child(nsSASL2, "authentication"), "mechanism")
	require.Contains(a.t, offered, "SCRAM-SHA-256-PLUS")
	types := features.Child("urn:xmpp:sasl-cb:0", "sasl-channel-binding")
	require.Equal(a.t, "tls-exporter", types.Child("urn:xmpp:sasl-cb:0", "").Get("type"))
}

// bind binds a resource, and enables stream management.
func (a *app) bind(resource string) {
	a.t.Helper()
	a.send(`<iq type='set' id='b'><bind xmlns='%s'><resource>%s</resource></bind></iq>`,
		nsBind, resource)
	require.Equal(a.t, "result", a.next("iq").Get("type"))
	a.send(`<enable xmlns='%s' resume='true' max='90'/>`, nsSM)
	a.enabled(a.next("enabled"))
}

// enabled records that the server has enabled stream management.
func (a *app) enabled(e *element.Element) {
	a.t.Helper()
	a.resumeID = e.Get("id")
	a.handled = 0
	require.NotEmpty(a.t, a.resumeID)
}

// resumeRequest returns <resume/>, or nothing if the app has no session.
func (a *app) resumeRequest() string {
	if a.resumeID == "" {
		return ""
	}
	return fmt.Sprintf(`<resume xmlns='%s' previd='%s' h='%d'/>`, nsSM, a.resumeID, a.handled)
}

// read adds stanzas to the inbox until the server is silent, and acknowledges
// them.
func (a *app) read() {
	a.t.Helper()
	for {
		a.conn.SetReadDeadline(time.Now().Add(50 * time.Millisecond))
		e, err := a.in.Next()
		if errors.Is(err, os.ErrDeadlineExceeded) {
			a.send(`<a xmlns='%s' h='%d'/>`, nsSM, a.handled)
			return
		}
		require.NoError(a.t, err)
		if e.Name.Space == "" {
			a.handled++
			a.inbox = append(a.inbox, e)
		}
	}
}

// ask sends an IQ, and returns the reply, which may be an error.
func (a *app) ask(typ, to, payload string) *element.Element {
	a.t.Helper()
	id := "i" + strconv.Itoa(len(a.inbox))
	if to != "" {
		to = " to='" + to + "'"
	}
	a.send(`<iq type='%s' id='%s'%s>%s</iq>`, typ, id, to, payload)
	a.read()
	i := slices.IndexFunc(a.inbox, func(e *element.Element) bool { return e.Get("id") == id })
	require.GreaterOrEqual(a.t, i, 0, "no reply to %s", payload)
	return a.inbox[i]
}

// request is like ask, but requires a result.
func (a *app) request(typ, to, payload string) *element.Element {
	a.t.Helper()
	reply := a.ask(typ, to, payload)
	require.Equal(a.t, "result", reply.Get("type"), "%s got %s", payload, reply)
	return reply
}

// requireFeatures checks that an entity announces features (XEP-0030).
func (a *app) requireFeatures(entity string, want ...string) {
	a.t.Helper()
	reply := a.request("get", entity, `<query xmlns='http://jabber.org/protocol/disco#info'/>`)
	var announced []string
	for _, child := range reply.First().Children() {
		announced = append(announced, child.Get("var"))
	}
	require.Subset(a.t, announced, want)
}

// register runs a command of the push service, and returns the resulting form.
func (a *app) register(command string, fields ...string) *element.Element {
	a.t.Helper()
	request := element.New(nsCommands, "command", "node", command, "action", "execute")
	request.Add(element.Form("submit", "", fields...))
	return a.request("set", appService, request.String()).First().Child(element.NSForm, "x")
}

// enablePush enables push, with the XML in children inside the request.
func (a *app) enablePush(node, children string) {
	a.t.Helper()
	a.request("set", "", fmt.Sprintf(
		`<enable xmlns='urn:xmpp:push:0' jid='%s' node='%s'>%s</enable>`,
		appService, node, children))
}

// publishOptions returns the form with an option for the push service.
func publishOptions(name, value string) string {
	return element.Form("submit", nsPubsub+"#publish-options", name, value).String()
}

// optionOf returns the value of an option in a publish.
func optionOf(pubsub *element.Element, name string) string {
	return pubsub.Child(nsPubsub, "publish-options").Child(element.NSForm, "x").Field(name)
}

// notificationOf returns the element <notification/> of a publish.
func notificationOf(pubsub *element.Element) *element.Element {
	item := pubsub.Child(nsPubsub, "publish").Child(nsPubsub, "item")
	return item.Child("urn:xmpp:push:0", "notification")
}

// queryArchive queries the archive. paging is the content of <set/> (XEP-0059).
func (a *app) queryArchive(queryID, paging string) {
	a.t.Helper()
	a.request("set", "", fmt.Sprintf(
		`<query xmlns='%s' queryid='%s'><set xmlns='%s'>%s</set></query>`,
		nsMAM, queryID, nsRSM, paging))
}

// messages returns the messages with a text that the app has received, directly
// or from the archive. The results of the query "ignored" do not count.
func (a *app) messages() []*element.Element {
	var all []*element.Element
	for _, e := range a.inbox {
		result := e.Child(nsMAM, "result")
		if result != nil && result.Get("queryid") != "ignored" {
			e = result.Child("urn:xmpp:forward:0", "forwarded").Child("", "message")
		}
		if e.Child("", "body") != nil {
			all = append(all, e)
		}
	}
	return all
}

// lastID returns the archive's ID of the app's latest message, or "".
func (a *app) lastID() string {
	messages := a.messages()
	if len(messages) == 0 {
		return ""
	}
	return messages[len(messages)-1].Child(nsStanID, "stanza-id").Get("id")
}

// requireShown checks the texts that the app shows. Like the real apps, it
// shows messages with the same ID in the archive only once.
func (a *app) requireShown(want ...string) {
	a.t.Helper()
	a.read()
	var shown []string
	seen := make(map[string]bool)
	for _, m := range a.messages() {
		id := m.Child(nsStanID, "stanza-id").Get("id")
		if !seen[id] {
			seen[id] = true
			shown = append(shown, peer.BodyOf(m))
		}
	}
	require.Equal(a.t, want, shown)
}

// romeoSays lets Romeo send a message to Juliet.
func (a *app) romeoSays(text string) {
	a.t.Helper()
	_, err := a.romeo.Chat("juliet@localhost", text)
	require.NoError(a.t, err)
}

// romeoCalls lets Romeo propose a call to Juliet (XEP-0353).
func (a *app) romeoCalls(id string) {
	a.t.Helper()
	propose := element.New("urn:xmpp:jingle-message:0", "propose", "id", id)
	propose.Add(element.New("urn:xmpp:jingle:apps:rtp:1", "description", "media", "audio"))
	message := element.New("", "message", "type", "chat", "id", id, "to", "juliet@localhost")
	require.NoError(a.t, a.romeo.Send(message.Add(propose, element.New(nsHints, "store"))))
}

// These tests take four apps from their first login to their first messages.
// The steps were read in the apps' sources, at these commits on GitHub. The
// apps themselves do not run here.
//
//	Conversations 2.19.5  snikket-im/snikket-android 4b329a260
//	Monal 6.4.5           monal-im/Monal 133bfd394
//	Siskin 7.4            tigase/siskin-im d77818f, with tigase/Martin 3.2.4
//	Snikket for iOS       snikket-im/snikket-ios a939ea4

const (
	userAgent   = `<user-agent id='d4565fa7-4d72-4749-b3d3-740edbf87770'/>`
	rosterQuery = `<query xmlns='jabber:iq:roster'/>`
)

// conversations logs in as Conversations does, and reports whether it has
// resumed its session. quick is set for each login but the first.
func (a *app) conversations(quick bool) (resumed bool) {
	a.connect()

	// It uses tls-exporter only with TLS 1.3 (ChannelBinding.java, best), and
	// otherwise says that it has no channel binding (ScramMechanism.java:62).
	client := scramClient{space: nsSASL2, header: "n,,"}
	if a.tlsVersion == tls.VersionTLS13 {
		client = a.withExporter()
	}
	// One request logs in, and resumes or binds (XmppConnection.java,
	// generateAuthenticationRequest and generateBindRequest).
	request := client.request(userAgent + `
		<bind xmlns='urn:xmpp:bind:0'>
			<tag>Conversations</tag>
			<enable xmlns='urn:xmpp:carbons:2'/>
			<enable xmlns='urn:xmpp:sm:3' resume='true'/>
		</bind>` + a.resumeRequest())
	if quick {
		// It sends the request with the mechanism of its last login, before it
		// has seen the features (XmppConnection.java, establishStream).
		a.open(request)
	} else {
		a.requireExporter(a.open(""))
		a.send("%s", request)
	}
	success := a.finishLogin(client)
	if success.Child(nsSM, "resumed") != nil {
		return true
	}
	a.enabled(success.Child(nsBind2, "bound").Child(nsSM, "enabled"))
	a.next("features")

	// It looks for push at the account (PushNotificationManager.java:76).
	a.requireFeatures("juliet@localhost", "urn:xmpp:push:0", nsMAM)
	// It queries the archive only if it knows a message
	// (MessageArchiveManager.java:65).
	if last := a.lastID(); last != "" {
		a.queryArchive("catchup", "<max>50</max><after>"+last+"</after>")
	}
	// The roster and its presence follow (BindProcessor.java).
	a.request("get", "", rosterQuery)
	a.send("<presence/>")
	// It gets a node and a secret from its push service, and enables push with
	// them (PushNotificationManager.java, register and enable).
	form := a.register("register-push-fcm", "token", "t", "android-id", "a")
	a.enablePush(form.Field("node"), publishOptions("secret", form.Field("secret")))
	return false
}

func TestConversations(t *testing.T) {
	withApp(t, func(t *testing.T, a *app) {
		// kill ends the app's process, which keeps the session's ID in memory.
		kill := func() {
			a.drop()
			a.resumeID = ""
		}
		a.conversations(false)
		kill()
		a.romeoSays("first")
		require.Equal(t, "s3", optionOf(a.published(), "secret"))
		require.False(t, a.conversations(true))
		a.requireShown("first")

		a.drop()
		a.romeoSays("second")
		a.published()
		require.True(t, a.conversations(true))
		a.requireShown("first", "second")

		kill()
		a.romeoSays("third")
		a.published()
		require.False(t, a.conversations(true))
		a.requireShown("first", "second", "third")
		require.Len(t, a.messages(), 3, "a message from the archive was sent again")
	})
}

// TestConversationsWithoutSession sends an account's first message to offline
// storage.
func TestConversationsWithoutSession(t *testing.T) {
	withApp(t, func(t *testing.T, a *app) {
		a.conversations(false)
		a.logOut()
		a.romeoSays("first")
		a.published()
		a.conversations(true)
		a.requireShown("first")
	})
}

// monal logs in as Monal does, and reports whether it has resumed its session.
func (a *app) monal() (resumed bool) {
	a.connect()

	// It disables the account if it finds no type of channel binding that it
	// knows (xmpp.m:2514, channelBindingToUse). It prefers tls-exporter, also
	// with TLS 1.2 (MLStream.m, supportedChannelBindingTypes).
	a.requireExporter(a.open(""))
	client := a.withExporter()
	// Both of its messages have an unknown attribute (SCRAM.m:93, :149).
	client.grease = true
	a.send("%s", client.request(userAgent))
	a.finishLogin(client)

	// It resumes or binds after the login (xmpp.m, handleFeaturesAfterAuth).
	require.NotNil(a.t, a.next("features").Child(nsSM, "sm"))
	if a.resumeID != "" {
		a.send("%s", a.resumeRequest())
		a.next("resumed")
		return true
	}
	a.bind("Monal-iOS.1234")

	// It sends these without waiting for a reply (xmpp.m, initSession).
	last := a.lastID()
	a.request("get", "", rosterQuery)
	a.ask("get", "localhost", `<query xmlns='jabber:iq:version'/>`)
	a.ask("set", "", `<offline xmlns='http://jabber.org/protocol/offline'><purge/></offline>`)
	a.request("set", "", `<prefs xmlns='urn:xmpp:mam:2' default='always'/>`)
	a.send(`<presence/><inactive xmlns='urn:xmpp:csi:0'/>`)

	// It turns PEP off unless the account has all of these features
	// (MLIQProcessor.m:422).
	a.requireFeatures("juliet@localhost",
		nsPubsub+"#filtered-notifications", nsPubsub+"#publish-options", nsPubsub+"#publish",
		nsPubsub+"#subscribe", nsPubsub+"#create-nodes", nsPubsub+"#delete-items",
		nsPubsub+"#delete-nodes", nsPubsub+"#persistent-items", nsPubsub+"#retrieve-items",
		nsPubsub+"#auto-create")
	// It enables push with the device's token as the node (MLIQProcessor.m:472,
	// XMPPIQ.m:93).
	a.requireFeatures("juliet@localhost", "urn:xmpp:push:0", nsMAM)
	a.enablePush("token", publishOptions("pushModule", "monalProdiOS"))
	// If it knows no message, it asks the archive only for the latest ID
	// (MLIQProcessor.m:490, :496).
	if last != "" {
		a.queryArchive("catchup", "<max>50</max><after>"+last+"</after>")
	} else {
		a.queryArchive("ignored", "<max>1</max><before/>")
	}
	// It enables carbon copies if the server has them (MLIQProcessor.m:524).
	a.requireFeatures("localhost", nsCarbons)
	a.request("set", "", `<enable xmlns='urn:xmpp:carbons:2'/>`)
	return false
}

func TestMonal(t *testing.T) {
	withApp(t, func(t *testing.T, a *app) {
		a.monal()
		a.logOut()
		a.romeoSays("first")
		require.Equal(t, "monalProdiOS", optionOf(a.published(), "pushModule"))
		require.False(t, a.monal())
		a.requireShown("first")

		a.drop()
		a.romeoSays("second")
		a.published()
		require.True(t, a.monal())
		a.requireShown("first", "second")
	})
}

// siskinKey is the key with which the server encrypts notifications.
const siskinKey = "0123456789abcdef"

// siskin logs in as Siskin does. Snikket for iOS is derived from it, and takes
// the same steps.
func (a *app) siskin(resource string) {
	a.connect()

	// It knows only the SASL of RFC 6120, and prefers SCRAM-SHA-256 (Martin,
	// SaslModule.swift:99) without channel binding (ScramMechanism.swift:100).
	offered := texts(a.open("").Child(nsSASL, "mechanisms"), "mechanism")
	require.Contains(a.t, offered, "SCRAM-SHA-256")
	client := scramClient{space: nsSASL, header: "n,,"}
	a.send("%s", client.request(""))
	a.finishLogin(client)
	a.open("")

	// With push, it asks for a session of 90 seconds (XmppService.swift:263, in
	// Snikket :592).
	a.bind(resource)
	a.request("get", "", rosterQuery)
	a.send("<presence/>")
	a.request("set", "", `<enable xmlns='urn:xmpp:carbons:2'/>`)
}

// enableAsSiskin registers the device and enables push. The app does that once,
// and not at each login.
func (a *app) enableAsSiskin() {
	// It uses each extension only if the account announces it
	// (SiskinPushNotificationsModule.swift, prepareExtensions).
	a.requireFeatures("juliet@localhost", "urn:xmpp:push:0",
		"tigase:push:filter:groupchat:0", "tigase:push:filter:muted:0", "tigase:push:priority:0",
		"tigase:push:encrypt:0", "tigase:push:encrypt:aes-128-gcm", "tigase:push:jingle:0")
	// The node comes from its push service (the same file,
	// registerDeviceAndEnable).
	form := a.register("register-device", "device-token", "t", "device-second-token", "voip")
	a.enablePush(form.Field("node"), `
		<groupchat xmlns='tigase:push:filter:groupchat:0'/>
		<priority xmlns='tigase:push:priority:0'/>
		<encrypt xmlns='tigase:push:encrypt:0' alg='aes-128-gcm'>`+encode(siskinKey)+`</encrypt>
		<jingle xmlns='tigase:push:jingle:0'/>`)
}

// siskinPayload is the encrypted part of a notification.
type siskinPayload struct {
	Type, Sender, Message, SID string
}

// decrypt returns the payload of a publish, and the type of push for the phone.
func (a *app) decrypt(pubsub *element.Element) (payload siskinPayload, pushType string) {
	a.t.Helper()
	encrypted := notificationOf(pubsub).Child("tigase:push:encrypt:0", "encrypted")
	require.NotNil(a.t, encrypted, "got %s", pubsub)
	iv, err := base64.StdEncoding.DecodeString(encrypted.Get("iv"))
	require.NoError(a.t, err)
	sealed, err := base64.StdEncoding.DecodeString(encrypted.Text())
	require.NoError(a.t, err)
	block, err := aes.NewCipher([]byte(siskinKey))
	require.NoError(a.t, err)
	gcm, err := cipher.NewGCM(block)
	require.NoError(a.t, err)
	text, err := gcm.Open(nil, iv, sealed, nil)
	require.NoError(a.t, err)
	require.NoError(a.t, json.Unmarshal(text, &payload))
	return payload, encrypted.Get("type")
}

func TestSiskin(t *testing.T) {
	// The resource is the device's name (XmppService.swift:247).
	testSiskin(t, "iPhone")
}

func TestSnikket(t *testing.T) {
	// The resource is random, and kept (XmppService.swift:573).
	testSiskin(t, "Snikket.Ab3x")
}

func testSiskin(t *testing.T, resource string) {
	withApp(t, func(t *testing.T, a *app) {
		a.siskin(resource)
		a.enableAsSiskin()
		a.logOut()
		a.romeoSays("first")
		payload, _ := a.decrypt(a.published())
		want := siskinPayload{Type: "chat", Sender: "romeo@localhost", Message: "first"}
		require.Equal(t, want, payload)
		a.siskin(resource)
		a.requireShown("first")

		// The open app ignores a call on its stream, and rings only through
		// the push (JingleManager.swift:143, in Snikket :118).
		time.Sleep(time.Minute)
		a.romeoCalls("c1")
		a.read()
		payload, pushType := a.decrypt(a.published())
		require.Equal(t, "voip", pushType)
		require.Equal(t, "c1", payload.SID)
	})
}
