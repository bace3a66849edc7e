package pushtest

import "github.com/xmpp-push/push/internal/base/guide"

// This file tests the login with SASL2 (XEP-0388), which most servers implement
// apart from that of RFC 6120. To save time, Integration repeats only one
// scenario with it, and the checks of how a session begins or is resumed.

const (
	nsBind2 = "urn:xmpp:bind:0"
	nsFAST  = "urn:xmpp:fast:0"
)

// otherLogin names the login that the server has offered to the client in vain.
// It returns "" if there is none that the client could have used.
func (c *client) otherLogin() string {
	switch {
	case c.session.SASL2 == nil || c.session.UsesSASL2:
		return ""
	case c.session.Inline(nsBind2) != nil:
		return "Bind 2"
	default:
		return "SASL2"
	}
}

func (c *client) usesBind2() bool {
	return c.session.UsesSASL2 && c.session.Inline(nsBind2) != nil
}

func (s *story) usesSecondLogin() bool { return s.clients != nil && s.clients.prefersSASL2 }

// withSecondLogin calls play with clients that use the server's second login.
// It does nothing if there is none, or if the test has failed, because play
// could then blame that login wrongly.
func (s *story) withSecondLogin(play func()) {
	if s.secondLogin == "" || s.t.Failed() {
		return
	}
	before := s.countFindings()
	s.clients.prefersSASL2 = true
	defer func() { // play can call Fatalf
		s.clients.prefersSASL2 = false
		if s.countFindings() > before {
			s.blamesSecondLogin = true
		}
	}()
	play()
}

// countFindings returns the number of the kinds of misuses and hints that the
// server's Engines and Hosts have found so far.
func (s *story) countFindings() int {
	n := len(s.misuseKinds())
	for _, h := range s.started.Hosts {
		if s.isUsed(h) {
			n += len(h.Hints())
		}
	}
	return n
}

// playLoginScenario repeats a scenario with two devices and two resumptions.
func (s *story) playLoginScenario() {
	s.firstOfLogin = s.storyNumber + 1
	s.hasConnected = false
	defer func() { s.blamesSecondLogin = s.t.Failed() }() // the scenario can call Fatalf
	s.playScenario("a resumed session is not notified", storyResumed)
}

// explainSecondLogin names the second login if it has caused a finding. The
// other texts only say which call is missing.
func (s *story) explainSecondLogin() {
	if !s.blamesSecondLogin {
		return
	}
	text := s.cite(guide.Bind2, "a finding has first occurred with "+s.secondLogin+"; "+
		"report that login, and a resumption inside of it, like those of RFC 6120")
	if s.t.Failed() {
		s.t.Errorf("%s", text)
	} else {
		s.t.Log(text)
	}
}

// fetchToken lets Juliet's phone log in for a token (XEP-0484), and log out
// again. It returns "" if the phone gets none.
func (c *check) fetchToken() string {
	if c.phone.session.Inline(nsFAST) == nil {
		return ""
	}
	c.clients.prefersSASL2 = true
	defer func() { c.clients.prefersSASL2 = false }()
	phone := c.logIn("juliet", "phone")
	c.logOut(phone)
	if phone.session.Token == "" {
		c.t.Log("the server issues no token for HT-SHA-256-NONE, so tokens are not tested")
	}
	return phone.session.Token
}

// admitsPhone reports whether Juliet's phone can log in with a token. If token
// is empty, the phone uses the account's first password.
func (c *check) admitsPhone(token string) bool {
	phone := c.clients.newClient(c.phone.account, "phone")
	if token != "" {
		phone.settings.Token = token
		phone.settings.AvoidsSASL2 = false
	}
	if phone.tryLogin() != nil {
		return false
	}
	phone.Close()
	return true
}
