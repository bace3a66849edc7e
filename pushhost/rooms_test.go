package pushhost_test

import (
	"testing"

	"github.com/xmpp-push/push"
)

// A client in a room asks for another nickname, and the room answers with a
// presence from a third one. A message from the user's nickname is silent.
func TestRoomChoosesTheNickname(t *testing.T) {
	const own, assigned, other = `<status code="110"/>`, `<status code="210"/>`, `<status code="100"/>`
	for name, c := range map[string]struct {
		asks   bool
		status string
		want   []string
	}{
		"assigned":             {true, own + assigned, nil},
		"in another order":     {true, assigned + own + other, nil},
		"about another client": {true, own + other, []string{"phone"}},
		"not asked for":        {false, own + assigned, []string{"phone"}},
		"about somebody else":  {true, `<item nick="110"/>` + assigned, []string{"phone"}},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, push.Config{}, func(w *world) {
				s := w.phone("phone")
				join(s, "juliet")
				if c.asks {
					s.FromClient(el(`<presence to="%s/Capulet!"/>`, room))
				}
				s.ToClient(el(`<presence from="%s/capulet">`+
					`<x xmlns="http://jabber.org/protocol/muc#user">%s</x></presence>`, room,
					c.status))
				s.Disconnected()
				s.ToClient(said("capulet", "1", "Hi"))
				w.want(c.want...)
			})
		})
	}
}
