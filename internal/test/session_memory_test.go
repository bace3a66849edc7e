package test

import (
	"runtime"
	"strings"
	"testing"
	"unsafe"
	"weak"

	"github.com/stretchr/testify/assert"

	. "github.com/xmpp-push/push"
)

// TestSessionReleasesJID checks that a session keeps only the resource of its
// JID, which can be a part of a large buffer of the host.
func TestSessionReleasesJID(t *testing.T) {
	a := NewAccount(juliet, nil, nil)
	jid := func() weak.Pointer[byte] {
		full := strings.Clone(juliet + "/balcony")
		s := SessionID{Account: juliet, ID: "s1"}
		a.Handle(SessionOpen{Session: s, JID: full}, Facts{Now: newYear}, nil)
		return weak.Make(unsafe.StringData(full))
	}()
	runtime.GC()
	assert.Nil(t, jid.Value())
	assert.Equal(t, "balcony", a.Status(newYear).Sessions[0].Resource)
}

// TestClosedSessionIsReleased checks that a session that has ended does not
// stay in memory once the registrations have been read.
func TestClosedSessionIsReleased(t *testing.T) {
	for name, a := range map[string]*Account{
		"read before": NewAccount(juliet, nil, nil),
		"read later":  OpenAccount(juliet, nil),
	} {
		client := func() weak.Pointer[byte] {
			id := strings.Repeat("c", 64)
			s := SessionID{Account: juliet, ID: "s1"}
			a.Handle(SessionOpen{Session: s, Client: id}, Facts{Now: newYear}, nil)
			a.Handle(SessionClose{Session: s}, Facts{Now: newYear}, nil)
			return weak.Make(unsafe.StringData(id))
		}()
		a.Load(nil, newYear, nil)
		runtime.GC()
		assert.Nil(t, client.Value(), name)
		runtime.KeepAlive(a)
	}
}
