package browsertest

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/xmpp-push/push/internal/test/testenv"
)

// TestLoginInExamplePage makes a newcomer's slips, and then logs in with the
// account as the server's terminal prints it.
func TestLoginInExamplePage(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	ctx := browser(t)
	s := &site{t: t, url: startWebPush(t, newVendor(t).Server).page}
	s.tab(ctx)
	s.do(goTo(s.url))
	s.is(`!!document.getElementById("login").onsubmit`)
	s.run(`window.sockets = [];
		window.WebSocket = class extends WebSocket {
			constructor(...args) { super(...args); sockets.push(this); }
		}`)
	const status = `document.getElementById("status").textContent`
	logIn := func(name, password string) string {
		s.run(fmt.Sprintf(`%s = "";
			document.forms.login.user.value = %q;
			document.forms.login.password.value = %q;
			document.forms.login.requestSubmit()`, status, name, password))
		s.is(`/wrong|Logged in/.test(` + status + `)`)
		return eval[string](s, status)
	}
	assert.Contains(t, logIn("juliet", "typo"), "wrong")
	assert.Contains(t, logIn("juliet@example.org", "balcony"), "wrong")
	assert.Contains(t, logIn("Juliet@Localhost", "balcony"), "Logged in")

	// The server ends the connection of a failed login after two minutes.
	s.run(`sockets[0].close()`)
	s.is(`sockets[0].readyState == WebSocket.CLOSED`)
	assert.Contains(t, eval[string](s, status), "Logged in")

	s.run(`sockets[2].close()`)
	s.see("Not connected")
}
