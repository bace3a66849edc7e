package browsertest

import (
	"errors"
	"fmt"
	"net/url"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/assert"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/wishes"
)

// TestCrowd checks pages with hundreds of devices, and with names that are long
// or written from right to left. On a phone and a tablet, no page may be too
// wide or too long. On a phone, axe must find no violations.
func TestCrowd(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	ctx := browser(t)
	axe := axeScript(t)
	s := open(t, ctx, nil)
	s.mu.Lock()
	s.answer = func(n *push.Notification) error {
		switch n.Node[len(n.Node)-1] {
		case '0', '1', '2':
			return refuses("cancel", "item-not-found")
		case '3', '4', '5':
			return errors.New("no answer")
		}
		return nil
	}
	s.mu.Unlock()
	names := []string{
		"Galaxy S23 Ultra von Bartholomäus (dienstlich)", "هاتف جولييت الشخصي", "iPhone",
	}
	services := []string{
		"push.example.net",
		"push.notifications-gateway.department-of-linguistics.university.example",
	}
	enable := func(account string, i int) {
		id := push.SessionID{Account: account, ID: fmt.Sprint(account, i)}
		k := push.Key{
			Service: services[i%2], Node: strings.Repeat("dQw4w9WgXcQ", 10) + fmt.Sprint(i),
		}
		s.raise(push.SessionOpen{Session: id, JID: account + "/x"}, push.PushEnable{
			Session: id, Key: k, Wishes: &wishes.Wishes{Name: names[i%3]},
		}, push.SessionClose{Session: id})
	}
	many := "wolfeschlegelsteinhausenbergerdorff.bartholomäus@department-of-applied-linguistics.university.example"
	for i := range 300 {
		enable(many, i)
	}
	for i := range 20 {
		s.raise(push.Offline{Account: many, Stanza: message(fmt.Sprint("m", i), many)})
	}
	for i := range 60 {
		account := fmt.Sprintf("%s%d@example.com", []string{"جولييت", "juliet"}[i%2], i)
		enable(account, i)
		s.raise(push.Offline{Account: account, Stanza: message("m", account)})
	}
	s.settle()
	for _, width := range []int64{390, 768} {
		for name, path := range map[string]string{
			"account": "account?jid=" + url.QueryEscape(many),
			"message": "story?stanza=m3&jid=" + url.QueryEscape(many), "waiting": "waiting",
			"given-up": "devices", "service": "service?name=" + services[1],
			"right-to-left": "account?jid=" + url.QueryEscape("جولييت0@example.com"),
		} {
			what := fmt.Sprintf("crowd-%s-%d", name, width)
			s.do(chromedp.EmulateViewport(width, 800), goTo(s.url+path), ready("main"))
			assert.LessOrEqual(t, eval[int](s, `document.documentElement.scrollWidth - innerWidth`),
				0, "%s is wider than the window", what)
			assert.Less(t, eval[int](s, `document.documentElement.scrollHeight`), 15*800, what)
			if axe != "" && width == 390 {
				assert.Empty(t, s.axe(axe), what)
			}
			s.shot(what)
		}
	}
}
