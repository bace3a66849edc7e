package sqlstore_test

import (
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	sqlstore "github.com/xmpp-push/push/store/sql"
)

// This file tests changes that a reader of the log could overlook.

// Options.Corrupt is called after the rows were read, and before they are
// cached. At that moment, the phone is deleted, and the log is read.
func TestCacheRefusesAReadFromBeforeAChange(t *testing.T) {
	d := newSQLite(t).fast()
	var deletePhone func()
	s := d.open(t, &sqlstore.Options{Corrupt: func(*sqlstore.CorruptError) { deletePhone() }})
	other := d.open(t, nil)
	mustEnable(t, other, registration(account(0), "phone", 0), 5)
	mustEnable(t, other, registration(account(0), "damaged", 1), 5)
	d.exec(t, "UPDATE "+d.table()+" SET key_id = 'lost' WHERE node = 'damaged'")

	changes := follow(t, s)
	deletePhone = sync.OnceFunc(func() {
		_, err := other.Remove(ctx, account(0), push.Key{})
		assert.NoError(t, err)
		assert.Contains(t, changes(), push.FeedTag(account(0)))
	})
	require.Len(t, mustList(t, s, account(0)), 1)
	deletePhone() // waits, if List has not
	assert.Empty(t, mustList(t, s, account(0)))
}

// The first change has left SQLite's log when the Store reads it.
func TestTrimmedChangeCounts(t *testing.T) {
	d := newSQLite(t).fast()
	changes := follow(t, d.open(t, nil))
	d.insertPhones(t, 0, 2)
	log := d.prefix + "changes"
	d.exec(t, "DELETE FROM "+log+" WHERE id < (SELECT max(id) FROM "+log+")")
	assert.Contains(t, changes(), uint32(0), "all accounts must count as changed")
	assert.Empty(t, changes())
}
