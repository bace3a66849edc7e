package wishes_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
	"github.com/xmpp-push/push/wishes"
)

func TestParseChatSettings(t *testing.T) {
	notify := func(inside string) string {
		return `<notify xmlns="urn:xmpp:notification-settings:1">` + inside + `</notify>`
	}
	first := func(inside string) string { return strings.Replace(notify(inside), ":1", ":0", 1) }
	long := strings.Repeat("a", 256)
	const phone = `<never identity-category="client" identity-type="phone"/>`
	fluux := func(level string) string { return `<notify xmlns="urn:xmpp:fluux:0">` + level + `</notify>` }
	off := wishes.ChatSetting{Notify: wishes.NotifyOnMention, MutesLines: true}
	for _, c := range []struct {
		name, xml string
		want      []wishes.ChatSetting
		err       error
	}{
		{"one", notify(`<never/>`), []wishes.ChatSetting{{Notify: wishes.NotifyNever}}, nil},
		{"all", notify(`<always/><on-mention identity-category="client"/>` + phone),
			[]wishes.ChatSetting{
				{}, {Notify: wishes.NotifyOnMention, Category: "client"},
				{Notify: wishes.NotifyNever, Category: "client", Type: "phone"},
			}, nil},
		{"off in Fluux", `<extensions>` + fluux("none") + `</extensions>`, []wishes.ChatSetting{off}, nil},
		{"all messages in Fluux", fluux("all"), nil, nil},
		{"a long level of Fluux", fluux("none" + long), nil, nil},
		{"the XEP goes before Fluux", `<extensions>` + fluux("none") + notify(`<always/>`) + `</extensions>`, []wishes.ChatSetting{{}, off}, nil},
		{"Fluux beside the maximum number", `<extensions>` + fluux("none") + notify(strings.Repeat(`<always/>`, 32)) + `</extensions>`, make([]wishes.ChatSetting, 32), nil},
		{"none", notify(``), []wishes.ChatSetting{}, nil},
		{"in a bookmark", `<conference xmlns="urn:xmpp:bookmarks:1" name="Verona"><nick>juliet</nick><extensions><x xmlns="some:thing"/>` + notify(`<never/>`) + `</extensions></conference>`, []wishes.ChatSetting{{Notify: wishes.NotifyNever}}, nil},
		{"the first one", `<item>` + notify(`<never/>`) + notify(`<always/>`) + `</item>`, []wishes.ChatSetting{{Notify: wishes.NotifyNever}}, nil},
		{"no settings", `<conference xmlns="urn:xmpp:bookmarks:1"/>`, nil, nil},
		{"of the first version", first(`<never/>`), []wishes.ChatSetting{{Notify: wishes.NotifyNever}}, nil},
		{"by kind of client, in the first version", first(`<never client-type="pc"/><on-mention client-type="mobile"/><always client-type="phone" identity-type="x"/><advanced><never/></advanced>`),
			[]wishes.ChatSetting{
				{Notify: wishes.NotifyNever, Category: "client", Type: "pc"}, {
					Notify: wishes.NotifyOnMention, Category: "client", Type: "phone",
				}, {Category: "client", Type: "phone"},
			}, nil},
		{"both versions", `<extensions>` + first(`<always/>`) + notify(`<never/>`) + `</extensions>`, []wishes.ChatSetting{{Notify: wishes.NotifyNever}}, nil},
		{"both versions, the other way round", `<extensions>` + notify(`<never/>`) + first(`<always/>`) + `</extensions>`, []wishes.ChatSetting{{Notify: wishes.NotifyNever}}, nil},
		{"one version in the other", first(`<never xmlns="urn:xmpp:notification-settings:1"/>`), []wishes.ChatSetting{}, nil},
		{"a kind of client that is too long", first(`<never client-type="a` + long + `"/>`), []wishes.ChatSetting{}, nil},
		{"of an unknown version", strings.Replace(notify(`<never/>`), ":1", ":2", 1), nil, nil},
		{"with unknown elements", notify(`<sometimes/><never xmlns="some:thing"/><always><advanced xmlns="some:thing"><never xmlns="urn:xmpp:notification-settings:1"/></advanced></always>`), []wishes.ChatSetting{{}}, nil},
		{"a type alone", notify(`<never identity-type="phone"/>`), []wishes.ChatSetting{}, nil},
		{"invalid beside valid", notify(`<always identity-type="phone"/><never/>`), []wishes.ChatSetting{{Notify: wishes.NotifyNever}}, nil},
		{"too many", notify(strings.Repeat(`<never/>`, 33)), nil, wishes.ErrChatSettings},
		{"a category that is too long", notify(`<never identity-category="` + strings.Repeat("a", 257) + `"/>`), []wishes.ChatSetting{}, nil},
		{"the maximum number", notify(strings.Repeat(`<always/>`, 32)), make([]wishes.ChatSetting, 32), nil},
		{"an identity of the maximum length", notify(`<never identity-category="` + long + `" identity-type="` + long + `"/>`), []wishes.ChatSetting{{Notify: wishes.NotifyNever, Category: long, Type: long}}, nil},
		{"a type that is too long", notify(`<never identity-category="client" identity-type="a` + long + `"/>`), []wishes.ChatSetting{}, nil},
		{"a type alone in a bookmark", `<conference>` + notify(`<never identity-type="phone"/>`) + `</conference>`, []wishes.ChatSetting{}, nil},
		{"an element without an end", notify(`<never>`), nil, ErrStanza},
		{"truncated", `<conference>` + notify(`<never/>`), nil, ErrStanza},
		{"half of a surrogate pair", `<notify a="&#xD83D;"/>`, nil, ErrStanza},
		{"nothing", ``, nil, ErrStanza},
		{"two elements", notify(``) + notify(``), nil, ErrStanza},
		{"too many levels", strings.Repeat(`<a>`, 100), nil, ErrStanza},
		{"comment", `<a><!-- --></a>`, nil, ErrStanza},
	} {
		got, err := wishes.ParseChatSettings([]byte(c.xml))
		if c.err != nil {
			assert.ErrorIs(t, err, c.err, c.name)
			assert.Nil(t, got, c.name)
			continue
		}
		require.NoError(t, err, c.name)
		assert.Equal(t, c.want, got, c.name)
	}
}

func FuzzParseChatSettings(f *testing.F) {
	f.Add(`<notify xmlns="urn:xmpp:notification-settings:1"><never identity-category="client" identity-type="phone"/></notify>`)
	f.Add(`<notify xmlns="urn:xmpp:notification-settings:0"><never client-type="pc"/><on-mention client-type="mobile"/></notify>`)
	f.Add(`<a><b/><notify xmlns="urn:xmpp:notification-settings:1"/></a>`)
	f.Fuzz(func(t *testing.T, text string) {
		list, err := wishes.ParseChatSettings([]byte(text))
		if err != nil {
			assert.Nil(t, list)
			return
		}
		assert.LessOrEqual(t, len(list), wishes.MaxChatSettings)
		info := ChatInfo{Settings: list}
		for _, s := range list {
			if _, ok := info.When(s.Category + "/" + s.Type); !strings.Contains(s.Category, "/") {
				assert.True(t, ok)
			}
		}
	})
}
