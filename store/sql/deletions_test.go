package sqlstore_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/internal/test/testenv"
)

// These are the ways in which another program deletes the phone of account 0.
var deleters = map[string]func(*testing.T, database){
	"pushstore": func(t *testing.T, d database) {
		s := d.open(t, nil)
		mustRemove(t, s, account(0), push.Key{})
		require.NoError(t, s.Announce(ctx))
	},
	"another server": func(t *testing.T, d database) {
		mustRemove(t, d.open(t, nil), account(0), push.Key{})
	},
	"plain SQL": func(t *testing.T, d database) { d.exec(t, "DELETE FROM "+d.table()) },
}

// No Listener runs, and a message comes every second.
func TestDeletedPhoneFallsSilent(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	for name, deletePhone := range deleters {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			backends(t, func(t *testing.T, d database) {
				s, phones := d.open(t, nil), new(double.Publisher)
				mustEnable(t, s, registration(account(0), "phone", 0), 5)
				e := newWaiting(t, s, phones, push.KeepLate)
				defer e.Close(ctx)
				sent := 0
				findsNoPhone := func() bool {
					sent++
					m := offlineMessage(0)
					m.Stanza.ID = fmt.Sprint(sent)
					decision, err := e.Handle(ctx, m)
					return err == nil && decision.Reason == push.ReasonNoRegistration
				}
				require.False(t, findsNoPhone())
				hasRung := func() bool { return phones.Accepted(account(0)) > 0 }
				require.Eventually(t, hasRung, time.Minute, time.Millisecond)
				deletePhone(t, d)
				assert.Eventually(t, findsNoPhone, 40*time.Second, time.Second)
			})
		})
	}
}

func TestNoAlertSecondsAfterADeletion(t *testing.T) {
	for pause := range 5 {
		synctest.Test(t, func(t *testing.T) {
			d, phones := newSQLite(t).fast(), new(double.Publisher)
			s := d.open(t, nil)
			mustEnable(t, s, registration(account(0), "phone", 0), 5)
			e := newWaiting(t, s, phones, push.KeepLate)
			_, err := e.Handle(ctx, offlineMessage(0))
			require.NoError(t, err)
			time.Sleep(time.Duration(pause)*20*time.Second + time.Millisecond)
			deleters["pushstore"](t, d)
			time.Sleep(5 * time.Second)
			_, err = e.Handle(ctx, offlineMessage(keptAccounts))
			require.NoError(t, err)
			time.Sleep(time.Minute)
			require.NoError(t, e.Close(ctx))
			assert.Len(t, phones.Published(), 1)
		})
	}
}

func TestUnchangedDatabaseKeepsTheCache(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSQLite(t).fast().open(t, nil)
		mustEnable(t, s, registration(account(0), "phone", 0), 5)
		var settled uint64
		for i := range 10 {
			if i == 4 {
				settled = s.Stats().Queries
			}
			require.Len(t, mustList(t, s, account(0)), 1)
			time.Sleep(2 * time.Second)
		}
		assert.Equal(t, settled, s.Stats().Queries)
	})
}
