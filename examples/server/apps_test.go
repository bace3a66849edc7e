package main

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/tls"
	"encoding/base64"
	"encoding/json"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/element"
)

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
