package test

//lint:file-ignore SA1019 Older hosts still call Service.Done.

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
)

// This file checks how a Service begins, and how it pauses during an outage.

// TestZeroServiceAdmits checks that either method can be the first one that is
// called on the zero Service.
func TestZeroServiceAdmits(t *testing.T) {
	ok, _ := new(Service).AdmitFairly(newYear, 0)
	assert.True(t, ok)
	assert.True(t, new(Service).AdmitCall())
}

// TestServiceDoneAnswered checks that the deprecated method Done ends an outage
// after a reply.
func TestServiceDoneAnswered(t *testing.T) {
	s := NewService(&Policy{BreakAfter: 1})
	s.AdmitCall()
	s.Done(newYear, false)
	require.True(t, s.Broken())
	s.AdmitCall()
	s.Done(newYear, true)
	assert.False(t, s.Broken())
	assert.Zero(t, s.InFlight())
}

// TestServicePausesAfterCancel cancels the publishes that were admitted when
// the service broke. The pauses between the tries must still grow.
func TestServicePausesAfterCancel(t *testing.T) {
	s := NewService(&Policy{BreakAfter: 1, ProbeEvery: 10 * time.Second})
	for range 5 {
		s.AdmitCall()
	}
	s.End(juliet, Reply{Missing: true}, newYear)
	for range 4 {
		s.Cancel()
	}
	now := newYear
	for range 2 {
		_, now = s.Admit(now)
		ok, _ := s.Admit(now)
		require.True(t, ok)
		s.End(juliet, Reply{Missing: true}, now)
	}
	_, next := s.Admit(now)
	assert.Greater(t, next.Sub(now), 10*time.Second)
}

// TestServicePauseNeedsTwoAccounts checks that AdmitFairly pauses a broken
// service only when the tries of two accounts have failed.
func TestServicePauseNeedsTwoAccounts(t *testing.T) {
	s := NewService(&Policy{BreakAfter: 2, ProbeEvery: 10 * time.Second})
	fail := func(account string, now time.Time) {
		ok, _ := s.AdmitFairly(now, 0)
		require.True(t, ok, account)
		s.End(account, Reply{Missing: true}, now)
	}
	fail(juliet, newYear)
	fail("romeo@example.com", newYear)

	now := newYear.Add(10 * time.Second)
	for range 3 {
		fail(juliet, now)
	}
	fail("romeo@example.com", now)
	ok, until := s.AdmitFairly(now, 0)
	assert.False(t, ok)
	assert.Equal(t, now.Add(20*time.Second), until)
}

// TestClosePausesBrokenService checks that Close tries a broken service at
// once, and that the service is paused again if this try fails.
func TestClosePausesBrokenService(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		svc := service{answer: func(*Notification) error { return ErrNotReached }}
		policy := Policy{BreakAfter: 1, ProbeEvery: time.Hour}
		e := newEngine(t, Config{Publisher: &svc, Policy: policy})
		for _, node := range []string{"n1", "n2", "n3"} {
			handle(t, e, PushEnable{Session: SessionID{Account: juliet}, Key: key(node)})
		}
		handle(t, e, Offline{Account: juliet, Stanza: message("m1")})
		pass(time.Minute)
		before := len(svc.published())

		closed := make(chan error)
		go func() { closed <- e.Close(t.Context()) }()
		synctest.Wait()
		assert.Len(t, svc.published(), before+1)
		assert.Error(t, <-closed)
	})
}
