package api

import (
	"bytes"
	"crypto/ecdh"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/base64"
	"encoding/xml"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/wire/enable"
	"github.com/xmpp-push/push/wishes"
)

// This file tests the requests with which real clients enable push, and their
// wishes.

// webKeys contains the keys that a client creates: a key pair and a secret for
// encryption, and a key pair to sign tokens.
type webKeys struct {
	private *ecdh.PrivateKey
	public  []byte
	auth    []byte
	signer  []byte // in the format PKCS #8
}

func newWebKeys(t testing.TB) webKeys {
	private, err := ecdh.P256().GenerateKey(rand.Reader)
	require.NoError(t, err)
	signer, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	der, err := x509.MarshalPKCS8PrivateKey(signer)
	require.NoError(t, err)
	return webKeys{private, private.PublicKey().Bytes(), bytes.Repeat([]byte{0xfb, 0xff}, 8), der}
}

func b64(b []byte) string { return base64.StdEncoding.EncodeToString(b) }

// askedFor returns the event for a request, and checks that it is valid and
// that a token reader gives the same result.
func askedFor(t *testing.T, iq string) PushEnable {
	t.Helper()
	q, err := ParseRequest(device, []byte(iq))
	require.NoError(t, err)
	require.Nil(t, q.Refusal)
	again, err := ReadRequest(device, xml.NewDecoder(strings.NewReader(iq)))
	require.NoError(t, err)
	assert.Equal(t, q, again)
	ev := q.Event.(PushEnable)
	require.NoError(t, ev.Wishes.Validate())
	return ev
}

// TestEnableRequestsOfClients tests the requests of real clients. Siskin,
// Beagle and Snikket for iOS use the same library, and list the rooms that may
// notify. Borogove and Snikket's SDK use Push 2.0.
func TestEnableRequestsOfClients(t *testing.T) {
	key := []byte("0123456789abcdef")
	service := Key{Service: "push.tigase.im", Node: "yxs32uqsflafdk3iuqo"}

	t.Run("Siskin, with everything", func(t *testing.T) {
		ev := askedFor(t, `<iq type="set" id="4B1F" to="juliet@example.com"><enable xmlns="urn:xmpp:push:0" jid="push.tigase.im" node="yxs32uqsflafdk3iuqo" away="true">`+
			`<x xmlns="jabber:x:data" type="submit"><field var="FORM_TYPE" type="hidden"><value>http://jabber.org/protocol/pubsub#publish-options</value></field></x>`+
			`<jingle xmlns="tigase:push:jingle:0"/>`+
			`<ignore-unknown xmlns="tigase:push:filter:ignore-unknown:0"/>`+
			`<groupchat xmlns="tigase:push:filter:groupchat:0"><room jid="hall@rooms.example.com" allow="always"/><room allow="mentioned" nick="Juliet" jid="garden@rooms.example.com"/></groupchat>`+
			`<muted xmlns="tigase:push:filter:muted:0"><item jid="tybalt@example.com"/><item jid="paris@example.com"/></muted>`+
			`<priority xmlns="tigase:push:priority:0"/>`+
			`<encrypt xmlns="tigase:push:encrypt:0" alg="aes-128-gcm" max-size="4000">`+b64(key)+
			`</encrypt></enable></iq>`)
		assert.Equal(t, service, ev.Key)
		assert.Len(t, ev.Options, 1)
		assert.Equal(t, &wishes.Wishes{
			IgnoreUnknown: true, Away: true, Priority: true, Jingle: true, Groupchat: true,
			Muted: []string{"paris@example.com", "tybalt@example.com"},
			Rooms: []wishes.Room{
				{Room: "garden@rooms.example.com", Allow: wishes.RoomMentioned, Nick: "Juliet"},
				{Room: "hall@rooms.example.com", Allow: wishes.RoomAlways},
			},
			Encryption: &wishes.Encryption{
				Algorithm: wishes.AES128GCM, Key: wishes.NewSecret(string(key)), MaxSize: 4000,
			},
		}, ev.Wishes)
	})
	t.Run("Siskin, all rooms muted", func(t *testing.T) {
		ev := askedFor(t, `<iq type="set" id="x"><enable xmlns="urn:xmpp:push:0" jid="push.tigase.im" node="n"><groupchat xmlns="tigase:push:filter:groupchat:0"/></enable></iq>`)
		assert.Equal(t, &wishes.Wishes{Groupchat: true}, ev.Wishes)
	})
	t.Run("Siskin, server without filters", func(t *testing.T) {
		ev := askedFor(t, `<iq type="set" id="x"><enable xmlns="urn:xmpp:push:0" jid="push.tigase.im" node="yxs32uqsflafdk3iuqo"/></iq>`)
		assert.Equal(t, PushEnable{Session: device, Key: service}, ev)
	})
	t.Run("Beagle, key on its own line, device name", func(t *testing.T) {
		ev := askedFor(t, `<iq type="set" id="x"><enable xmlns="urn:xmpp:push:0" jid="push.tigase.im" node="n" name="Beagle on Mac"><encrypt xmlns="tigase:push:encrypt:0" alg="aes-128-gcm">`+
			"\n   "+b64(key)+"\n</encrypt></enable></iq>")
		assert.Equal(t, &wishes.Wishes{
			Name: "Beagle on Mac", Encryption: &wishes.Encryption{
				Algorithm: wishes.AES128GCM, Key: wishes.NewSecret(string(key)),
			},
		}, ev.Wishes)
	})
	t.Run("Borogove", func(t *testing.T) {
		k := newWebKeys(t)
		ev := askedFor(t, `<iq to="juliet@example.com" type="set" id="x"><enable xmlns="urn:xmpp:push2:0"><service>push.borogove.dev</service>`+
			`<client>https://api.push.apple.com/3/device/0123#dev.borogove&amp;abcd</client>`+
			`<match profile="urn:xmpp:push2:match:important"><grace>144</grace>`+
			`<filter jid="hall@rooms.example.com"><mention/><reply/></filter><filter jid="garden@rooms.example.com"/>`+
			`<send xmlns="urn:xmpp:push2:send:sce+rfc8291+rfc8292:0"><ua-public>`+b64(k.public)+
			`</ua-public><auth-secret>`+b64(k.auth)+`</auth-secret>`+
			`<jwt-alg>ES256</jwt-alg><jwt-key>`+b64(k.signer)+`</jwt-key><jwt-claim name="aud">https://push.example.com</jwt-claim></send></match></enable></iq>`)
		assert.Equal(t, Key{Service: "push.borogove.dev", Node: Push2Node}, ev.Key)
		assert.True(t, ev.IsPush2())
		assert.Equal(t, &wishes.Wishes{Push2: &wishes.Push2{
			Client: wishes.NewSecret("https://api.push.apple.com/3/device/0123#dev.borogove&abcd"),
			Matches: []wishes.Match{{
				Profile: wishes.MatchImportant, Grace: 144 * time.Second,
				Filters: []wishes.ChatFilter{{JID: "garden@rooms.example.com"}, {JID: "hall@rooms.example.com", Mention: true, Reply: true}},
				Send: &wishes.WebPush{Public: k.public, Auth: wishes.NewSecret(string(k.auth)),
					TokenKey: wishes.NewSecret(string(k.signer)),
					Claims:   []wishes.Claim{{Name: "aud", Value: "https://push.example.com"}}},
			}},
		}}, ev.Wishes)
	})
	t.Run("Push 2.0 draft, several matches, base64url without padding", func(t *testing.T) {
		k := newWebKeys(t)
		url := base64.RawURLEncoding.EncodeToString
		ev := askedFor(t, `<iq type="set" id="x"><enable xmlns="urn:xmpp:push2:0"><service>pusher@push.example.com/x</service><client>c</client>`+
			`<match profile="urn:xmpp:push2:match:archived-with-body"><send xmlns="urn:xmpp:push2:send:sce+rfc8291+rfc8292:0"><ua-public>`+
			url(k.public)+`</ua-public><auth-secret>`+url(k.auth)+`</auth-secret></send></match>`+
			`<match profile="urn:xmpp:push2:match:later"/><match profile="urn:x:own"/>`+
			`<match profile="urn:xmpp:push2:match:all"><send xmlns="urn:xmpp:push2:send:later:0"/></match>`+
			`<match profile="urn:xmpp:push2:match:archived"><send xmlns="urn:xmpp:push2:send:notify-only:0"/></match></enable></iq>`)
		assert.Equal(t, "pusher@push.example.com/x", ev.Service)
		assert.Equal(t, []wishes.Match{
			{Profile: wishes.MatchArchivedWithBody, Send: &wishes.WebPush{Public: k.public, Auth: wishes.NewSecret(string(k.auth))}},
			{Profile: wishes.MatchArchived},
		}, ev.Wishes.Push2.Matches, "want unknown profiles left out")
	})
	t.Run("older Push 2.0 draft, send outside of match", func(t *testing.T) {
		ev := askedFor(t, `<iq type="set" id="x"><enable xmlns="urn:xmpp:push2:0"><service>push.example.com</service><client>c</client><limit>3</limit>`+
			`<match profile="urn:xmpp:push2:match:important"/><send profile="urn:xmpp:push2:send:notify-only:0"/></enable></iq>`)
		assert.Equal(t, []wishes.Match{{Profile: wishes.MatchImportant}}, ev.Wishes.Push2.Matches)
	})
	t.Run("Tigase extensions, maximum size", func(t *testing.T) {
		name, want := strings.Repeat("n", 128), &wishes.Wishes{
			Groupchat: true, Rooms: []wishes.Room{
				{Room: "a@x", Allow: wishes.RoomAlways, Nick: strings.Repeat("n", 20000)},
			},
		}
		want.Name = name
		want.Encryption = &wishes.Encryption{
			Algorithm: wishes.AES128GCM, Key: wishes.NewSecret(string(key)), MaxSize: 256,
		}
		b, err := want.MarshalBinary()
		require.NoError(t, err)
		want.Rooms[0].Nick += strings.Repeat("n", wishes.MaxWishesBytes-len(b))
		ev := askedFor(t,
			set(enableNS+
				`jid='p' name='`+name+`'><groupchat xmlns='tigase:push:filter:groupchat:0'><room jid='a@x' allow='always' nick='`+
				want.Rooms[0].Nick+`'/></groupchat>`+
				`<encrypt xmlns='tigase:push:encrypt:0' alg='aes-128-gcm' max-size='256'>`+b64(key)+
				`</encrypt></enable>`))
		assert.Equal(t, want, ev.Wishes)
	})
	t.Run("Push 2.0, maximum size", func(t *testing.T) {
		k := newWebKeys(t)
		long := strings.Repeat("x", 2048)
		keys := `<ua-public xmlns="urn:xmpp:push2:0">` + b64(k.public) +
			`</ua-public><auth-secret xmlns="urn:xmpp:push2:0">` + b64(k.auth) +
			`</auth-secret><x xmlns="some:thing">` + long + `x</x>`
		claims := strings.Repeat(`<jwt-claim name="b">y</jwt-claim>`, 7) +
			`<jwt-claim name="aud">` + long[:2045] + `</jwt-claim>`
		ev := askedFor(t,
			`<iq type="set" id="x"><enable xmlns="urn:xmpp:push2:0"><service>p</service><client>`+
				long+`</client>`+
				`<match profile="urn:xmpp:push2:match:all"><send xmlns="urn:xmpp:push2:send:sce+rfc8291+rfc8292:0">`+
				keys+claims+
				`<jwt-alg>ES256</jwt-alg><jwt-key>`+b64(k.signer)+`</jwt-key></send></match>`+
				`<match profile="urn:xmpp:push2:match:all"><send xmlns="urn:xmpp:push2:send:sce+rfc8291+rfc8292:0">`+
				keys+claims+`</send></match></enable></iq>`)
		assert.Equal(t, long, ev.Wishes.Push2.Client.Reveal())
		assert.Equal(t, []wishes.Claim{{Name: "aud", Value: long[:2045]}, {Name: "b", Value: "y"}},
			ev.Wishes.Push2.Matches[0].Send.Claims)
		assert.Empty(t, ev.Wishes.Push2.Matches[1].Send.Claims,
			"want no claims without an algorithm")
	})
	t.Run("Push 2.0 disable", func(t *testing.T) {
		q, err := ParseRequest(device,
			[]byte(`<iq type="set" id="x"><disable xmlns="urn:xmpp:push2:0"/></iq>`))
		require.NoError(t, err)
		assert.Equal(t, PushDisable{Session: device, Node: Push2Node},
			q.Event)
	})
}

// TestRefusedWishes checks that requests are refused if the server could not
// apply all settings, because the client would rely on them.
func TestRefusedWishes(t *testing.T) {
	k := newWebKeys(t)
	off := bytes.Clone(k.public)
	off[64] ^= 1
	old := func(children string) string {
		return set(enableNS + `jid='push.example.net'>` + children + `</enable>`)
	}
	push2 := func(children string) string {
		return set(`<enable xmlns='urn:xmpp:push2:0'>` + children + `</enable>`)
	}
	const head = `<service>push.example.net</service><client>c</client>`
	const important = `<match profile='urn:xmpp:push2:match:important'>`
	encrypted := func(public, auth, more string) string {
		return push2(head + important +
			`<send xmlns='urn:xmpp:push2:send:sce+rfc8291+rfc8292:0'><ua-public>` + public +
			`</ua-public><auth-secret>` + auth + `</auth-secret>` + more + `</send></match>`)
	}
	encrypt := func(attrs, key string) string {
		return old(`<encrypt xmlns='tigase:push:encrypt:0' ` + attrs + `>` + key + `</encrypt>`)
	}
	rooms := func(room string) string {
		return old(`<groupchat xmlns='tigase:push:filter:groupchat:0'>` + room + `</groupchat>`)
	}
	goodKey := b64([]byte("0123456789abcdef"))
	for _, tt := range []struct{ name, iq, condition, text string }{
		{"unknown algorithm", encrypt(`alg='aes-256-gcm'`, goodKey), "feature-not-implemented", "algorithm"},
		{"no algorithm", encrypt(``, goodKey), "feature-not-implemented", "algorithm"},
		{"key of 15 bytes", encrypt(`alg='aes-128-gcm'`, b64([]byte("0123456789abcde"))), "bad-request", "16 bytes"},
		{"key of 32 bytes", encrypt(`alg='aes-128-gcm'`, b64(bytes.Repeat([]byte{1}, 32))), "bad-request", "16 bytes"},
		{"no key", encrypt(`alg='aes-128-gcm'`, ""), "bad-request", "16 bytes"},
		{"key is not base64", encrypt(`alg='aes-128-gcm'`, "&lt;hunter2&gt;"), "bad-request", "base64"},
		{"key with trailing text", encrypt(`alg='aes-128-gcm'`, goodKey[:22]+"!"), "bad-request", "base64"},
		{"invalid max-size", encrypt(`alg='aes-128-gcm' max-size='big'`, goodKey), "bad-request", "max-size"},
		{"max-size too small", encrypt(`alg='aes-128-gcm' max-size='255'`, goodKey), "not-acceptable", "256 bytes"},
		{"two encryptions", old(strings.Repeat(`<encrypt xmlns='tigase:push:encrypt:0' alg='aes-128-gcm'>`+goodKey+`</encrypt>`, 2)), "bad-request", "more than one"},
		{"too many muted", old(`<muted xmlns='tigase:push:filter:muted:0'>` + numbered(`<item jid='u%d@example.com'/>`, wishes.MaxListed+1) + `</muted>`), "not-acceptable", "500"},
		{"too many rooms", rooms(numbered(`<room jid='u%d@example.com' allow='always'/>`, wishes.MaxListed+1)), "not-acceptable", "500"},
		{"wishes too large", rooms(numbered(`<room jid='u%d`+strings.Repeat("x", 100)+`@example.com' allow='always'/>`, wishes.MaxListed)), "not-acceptable", "bytes of wishes"},
		{"name too long", set(enableNS + `jid='push.example.net' name='` + strings.Repeat("x", 129) + `'/>`), "not-acceptable", "name"},
		{"a node of Push 2.0", set(enableNS + `jid='push.example.net' node='urn:xmpp:push2:0#phone'/>`), "not-acceptable", "node begins"},

		{"push2: no service", push2(`<client>c</client>` + important + `</match>`), "bad-request", "service is missing"},
		{"push2: no client", push2(`<service>push.example.net</service>` + important + `</match>`), "bad-request", "client is missing"},
		{"push2: empty client", push2(`<service>push.example.net</service><client> </client>` + important + `</match>`), "bad-request", "client is missing"},
		{"push2: service is no JID", push2(`<service>@</service><client>c</client>` + important + `</match>`), "bad-request", "not a JID"},
		{"push2: service is another user", push2(`<service>nurse@example.com</service><client>c</client>` + important + `</match>`), "bad-request", "user of this server"},
		{"push2: service is the account", push2(`<service>juliet@example.com/balcony</service><client>c</client>` + important + `</match>`), "bad-request", "account itself"},
		{"push2: two services", push2(head + `<service>x.example.net</service>` + important + `</match>`), "bad-request", "more than one service"},
		{"push2: no match", push2(head), "bad-request", "match is missing"},
		{"push2: only unknown matches", push2(head + `<match profile='urn:xmpp:push2:match:later'/><match/>`), "feature-not-implemented", "none of the matches"},
		{"push2: unknown send", push2(head + important + `<send xmlns='urn:x'/></match>`), "feature-not-implemented", "none of the matches"},
		{"push2: too many matches", push2(head + strings.Repeat(important+`</match>`, wishes.MaxMatches+1)), "not-acceptable", "8 matches"},
		{"push2: invalid grace", push2(head + important + `<grace>long</grace></match>`), "bad-request", "grace"},
		{"push2: negative grace", push2(head + important + `<grace>-1</grace></match>`), "bad-request", "grace"},
		{"push2: too many filters", push2(head + important + numbered(`<filter jid='u%d@example.com'/>`, wishes.MaxListed+1) + `</match>`), "not-acceptable", "500"},
		{"push2: client too long", push2(`<service>push.example.net</service><client>` + strings.Repeat("x", wishes.MaxClientBytes+1) + `</client>` + important + `</match>`), "not-acceptable", "2048"},
		{"push2: elements in the service", push2(`<service>push.example.net<x/></service><client>c</client>` + important + `</match>`), "bad-request", "service contains elements"},
		{"push2: two clients", push2(head + `<client>d</client>` + important + `</match>`), "bad-request", "more than one client"},
		{"push2: a match without its namespace", push2(head + `<match profile='important'/>`), "feature-not-implemented", "none of the matches"},
		{"push2: elements in a key", encrypted(b64(k.public)+`<x/>`, b64(k.auth), ""), "bad-request", "ua-public contains elements"},
		{"push2: key too long", encrypted(b64(k.public), b64(k.auth), `<jwt-key>`+strings.Repeat("x", 2049)+`</jwt-key>`), "not-acceptable", "jwt-key is longer than 2048 bytes"},
		{"push2: invalid key of maximum length", encrypted(b64(k.public), b64(k.auth), `<jwt-alg>ES256</jwt-alg><jwt-key>`+strings.Repeat("x", 2048)+`</jwt-key>`), "bad-request", "PKCS#8"},
		{"push2: a key of another namespace", encrypted(``, b64(k.auth), `<ua-public xmlns='some:thing'>`+b64(k.public)+`</ua-public>`), "bad-request", "P-256"},
		{"push2: claim too long", encrypted(b64(k.public), b64(k.auth), `<jwt-claim name='aud'>`+strings.Repeat("x", 2046)+`</jwt-claim>`), "not-acceptable", "2048 bytes"},
		{"push2: point off the curve", encrypted(b64(off), b64(k.auth), ""), "bad-request", "P-256"},
		{"push2: compressed point", encrypted(b64(append([]byte{3}, k.public[1:33]...)), b64(k.auth), ""), "bad-request", "P-256"},
		{"push2: no public key", encrypted("", b64(k.auth), ""), "bad-request", "P-256"},
		{"push2: auth secret of 15 bytes", encrypted(b64(k.public), b64(k.auth[1:]), ""), "bad-request", "16 bytes"},
		{"push2: not base64", encrypted("&lt;hunter2&gt;", b64(k.auth), ""), "bad-request", "base64"},
		{"push2: RS256", encrypted(b64(k.public), b64(k.auth), `<jwt-alg>RS256</jwt-alg><jwt-key>`+b64(k.signer)+`</jwt-key>`), "feature-not-implemented", "ES256"},
		{"push2: HS256", encrypted(b64(k.public), b64(k.auth), `<jwt-alg>HS256</jwt-alg><jwt-key>hunter2</jwt-key>`), "feature-not-implemented", "ES256"},
		{"push2: no key for the token", encrypted(b64(k.public), b64(k.auth), `<jwt-alg>ES256</jwt-alg>`), "bad-request", "PKCS#8"},
		{"push2: invalid key for the token", encrypted(b64(k.public), b64(k.auth), `<jwt-alg>ES256</jwt-alg><jwt-key>`+b64(k.public)+`</jwt-key>`), "bad-request", "PKCS#8"},
		{"push2: too many claims", encrypted(b64(k.public), b64(k.auth), `<jwt-alg>ES256</jwt-alg>`+strings.Repeat(`<jwt-claim name='x'>y</jwt-claim>`, wishes.MaxClaims+1)), "not-acceptable", "claims"},
		{"push2: a claim without name", encrypted(b64(k.public), b64(k.auth), `<jwt-claim>y</jwt-claim>`), "bad-request", "claim"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			q, err := ParseRequest(device, []byte(tt.iq))
			require.NoError(t, err)
			require.NotNil(t, q.Refusal)
			assert.Nil(t, q.Event)
			assert.Equal(t, "modify", string(q.Refusal.Type))
			assert.Equal(t, tt.condition, string(q.Refusal.Condition))
			assert.Contains(t, q.Refusal.Text["en"], tt.text)
			assert.NotContains(t, fmt.Sprintf("%+v", q), "hunter2")
		})
	}
}

// TestInvalidListItemsAreIgnored checks that invalid elements of a list are
// ignored, and that the other elements apply.
func TestInvalidListItemsAreIgnored(t *testing.T) {
	ev := askedFor(t, set(enableNS+`jid='push.example.net'><muted xmlns='tigase:push:filter:muted:0'><item/><item jid='@'/><item jid='tybalt@example.com'/></muted>`+
		`<groupchat xmlns='tigase:push:filter:groupchat:0'><room allow='always'/><room jid='@' allow='always'/><room jid='a@x' allow='sometimes'/><room jid='b@x'/>`+
		`<room jid='c@x' allow='mentioned' nick=''/><room jid='d@x' allow='mentioned'/><room jid='e@x' allow='always'/></groupchat></enable>`))
	assert.Equal(t, []string{"tybalt@example.com"}, ev.Wishes.Muted)
	assert.Equal(t, []wishes.Room{
		{Room: "c@x", Allow: wishes.RoomMentioned}, {Room: "d@x", Allow: wishes.RoomMentioned},
		{Room: "e@x", Allow: wishes.RoomAlways},
	}, ev.Wishes.Rooms)
	assert.NoError(t, ev.Wishes.Validate())
}

func TestDuplicateRoomLastWins(t *testing.T) {
	ev := askedFor(t, set(enableNS+`jid='push.example.net'><groupchat xmlns='tigase:push:filter:groupchat:0'><room jid='a@x' allow='always'/><room jid='b@x' allow='never'/><room jid='A@x/y' allow='never'/></groupchat></enable>`))
	assert.Equal(t, []wishes.Room{
		{Room: "a@x", Allow: wishes.RoomNever}, {Room: "b@x", Allow: wishes.RoomNever},
	}, ev.Wishes.Rooms)
}

// TestInvalidPushEnable checks that events created by a host have the same
// limits as requests of clients.
func TestInvalidPushEnable(t *testing.T) {
	e, err := New(Config{
		Host:      "example.com",
		Store:     NewMemoryStore(),
		Publisher: accept,
	})
	require.NoError(t, err)
	matches := []wishes.Match{{}}
	for name, ev := range map[string]PushEnable{
		"a key of another size": {Key: Key{Service: "p"}, Wishes: &wishes.Wishes{Encryption: &wishes.Encryption{Algorithm: wishes.AES128GCM, Key: wishes.NewSecret("hunter2")}}},
		"no match":              {Key: Key{Service: "p", Node: Push2Node + "x"}, Wishes: &wishes.Wishes{Push2: &wishes.Push2{Client: wishes.NewSecret("hunter2")}}},
		"no client":             {Key: Key{Service: "p", Node: Push2Node + "x"}, Wishes: &wishes.Wishes{Push2: &wishes.Push2{Matches: matches}}},
		"list not sorted":       {Key: Key{Service: "p"}, Wishes: &wishes.Wishes{Muted: []string{"b@x", "a@x"}}},
		"node without prefix":   {Key: Key{Service: "p", Node: "n"}, Wishes: &wishes.Wishes{Push2: &wishes.Push2{Client: wishes.NewSecret("hunter2"), Matches: matches}}},
		"no wishes":             {Key: Key{Service: "p", Node: Push2Node}},
		"invalid public key":    {Key: Key{Service: "p", Node: Push2Node}, Wishes: &wishes.Wishes{Push2: &wishes.Push2{Client: wishes.NewSecret("c"), Matches: []wishes.Match{{Send: &wishes.WebPush{Public: []byte("hunter2")}}}}}},
	} {
		ev.Session = device
		_, err := e.Handle(t.Context(), ev)
		assert.ErrorIs(t, err, ErrEvent, name)
		assert.NotContains(t, fmt.Sprintf("%v %+v %#v", err, err, err), "hunter2", name)
	}
	st, err := e.Inspect(t.Context(), device.Account)
	require.NoError(t, err)
	assert.Empty(t, st.Registrations)
	require.NoError(t, e.Close(t.Context()))
}

// TestOfferFeatures checks that a host only announces features that it
// supports.
func TestOfferFeatures(t *testing.T) {
	always := []string{
		NS, enable.NSMuted, enable.NSGroupchat, enable.NSPriority, enable.NSEncrypt,
		"tigase:push:encrypt:aes-128-gcm", enable.NSJingle,
	}
	push2 := []string{NSPush2, NSMatch + "all", NSMatch + "important"}
	for _, c := range []struct {
		offer Offer
		more  []string // besides always
	}{
		{Offer{}, nil},
		{Offer{Contacts: true}, []string{enable.NSIgnoreUnknown}},
		{Offer{Presence: true}, []string{enable.NSAway}},
		{Offer{Archive: true, Content: true}, nil},
		{Offer{Push2: true}, slices.Concat(push2, []string{NSNotifyOnly})},
		{Offer{Push2: true, Archive: true}, slices.Concat(push2, []string{NSMatch + "archived", NSMatch + "archived-with-body", NSNotifyOnly})},
		{Offer{Push2: true, Content: true}, slices.Concat(push2, []string{NSNotifyOnly, NSEncrypted})},
	} {
		assert.Equal(t, slices.Concat(always, c.more), c.offer.Features(), "%+v", c.offer)
	}
}
