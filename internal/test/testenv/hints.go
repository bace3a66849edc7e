package testenv

import "testing"

// WithoutHints returns a test for pushtest.Integration that fails if
// Integration logs a hint. It is for devices other than those of
// pushtest.Clients, which have ClientConfig.FailOnHints.
func WithoutHints(tb testing.TB) testing.TB { return withoutHints{TB: tb} }

type withoutHints struct{ testing.TB }

func (t withoutHints) Log(args ...any) {
	t.Helper()
	if len(args) > 0 && args[0] == "hint:" {
		t.Fail()
	}
	t.TB.Log(args...)
}
