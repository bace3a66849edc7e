package test

import (
	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/probe"
	"github.com/xmpp-push/push/internal/test/accountsize"
)

// parts returns the number of elements in each data structure of e. It is empty
// if e holds nothing.
func parts(e *push.Engine) map[string]int { return probe.Sizes(e) }

type registrationSizes = accountsize.Sizes

// sizes returns the largest sizes among the registrations of an account.
func sizes(a *push.Account) registrationSizes { return accountsize.Of(a) }
