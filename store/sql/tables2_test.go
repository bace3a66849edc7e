package sqlstore_test

import (
	"bytes"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/wishes"
)

// tables2 returns the further content of testdata/tables-2: settings that
// clients requested, and the time since when publishes have failed.
func tables2() []push.Registration {
	at := func(h int) time.Time { return time.Date(2026, 11, 26, h, 35, 56, 987654321, time.UTC) }
	siskin := &wishes.Wishes{
		IgnoreUnknown: true, Muted: []string{"iago@example.net", "tybalt@example.net"},
		Groupchat: true,
		Rooms: []wishes.Room{
			{Room: "ball@rooms.example.com", Allow: wishes.RoomMentioned, Nick: "Juliet"},
			{Room: "crypt@rooms.example.com", Allow: wishes.RoomAlways},
		},
		Away: true, Priority: true, Jingle: true, Name: "Juliet's phone", Identity: "client/phone",
		Encryption: &wishes.Encryption{
			Algorithm: wishes.AES128GCM, Key: wishes.NewSecret("0123456789abcdef"), MaxSize: 2000,
		},
	}
	// The public key is the base point of P-256, because it must be on the
	// curve.
	public := append([]byte{4},
		0x6b, 0x17, 0xd1, 0xf2, 0xe1, 0x2c, 0x42, 0x47, 0xf8, 0xbc, 0xe6, 0xe5, 0x63, 0xa4, 0x40,
		0xf2, 0x77, 0x03, 0x7d, 0x81, 0x2d, 0xeb, 0x33, 0xa0, 0xf4, 0xa1, 0x39, 0x45, 0xd8, 0x98,
		0xc2, 0x96,
		0x4f, 0xe3, 0x42, 0xe2, 0xfe, 0x1a, 0x7f, 0x9b, 0x8e, 0xe7, 0xeb, 0x4a, 0x7c, 0x0f, 0x9e,
		0x16, 0x2b, 0xce, 0x33, 0x57, 0x6b, 0x31, 0x5e, 0xce, 0xcb, 0xb6, 0x40, 0x68, 0x37, 0xbf,
		0x51, 0xf5)
	modern := &wishes.Wishes{Push2: &wishes.Push2{Client: wishes.NewSecret(
		"https://push.example.net/abc"), Matches: []wishes.Match{
		{Profile: wishes.MatchImportant, Filters: []wishes.ChatFilter{{JID: "ball@rooms.example.com", Mention: true}}, Grace: 90 * time.Second},
		{Profile: wishes.MatchArchivedWithBody, Send: &wishes.WebPush{Public: public, Auth: wishes.NewSecret("fedcba9876543210"), Claims: []wishes.Claim{{Name: "sub", Value: "mailto:admin@example.com"}}}},
	}}}
	return []push.Registration{
		{Account: "nurse@example.com", Service: "push.example.net", Node: "n1", Wishes: siskin, Client: "c1", Enabled: at(1)},
		{Account: "nurse@example.com", Service: "push.example.net", Node: push.Push2Node + "device", Wishes: modern, Enabled: at(2), Health: push.Health{Errors: 2, Failing: at(3)}},
	}
}

// kept2 returns the pending notifications in testdata/tables-2, which only the
// Engine can read.
func kept2() push.Kept {
	return push.Kept{Account: "nurse@example.com", State: bytes.Repeat([]byte("\x00state'\xff"), 9)}
}
