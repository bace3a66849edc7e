package pushlink

import (
	"bytes"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

// A queueTest drives a queue. Each stanza repeats one letter.
type queueTest struct {
	queue
	now time.Time
}

func (q *queueTest) put(account string, letter byte, size int) *parcel {
	return q.add(account, bytes.Repeat([]byte{letter}, size))
}

// takeAll returns the letters of the stanzas that may be written after d.
func (q *queueTest) takeAll(d time.Duration) string {
	q.now = q.now.Add(d)
	var letters []byte
	for {
		stanza := q.takeInto(nil, 1, q.now)
		if len(stanza) == 0 {
			return string(letters)
		}
		letters = append(letters, stanza[0])
	}
}

func TestQueueTakesTurns(t *testing.T) {
	var q queueTest
	for _, letter := range []byte("abc") {
		q.put("mallory", letter, slowRate)
	}
	q.put("tybalt", 't', slowRate)
	q.put("juliet", 'j', share/2)
	q.put("juliet", 'k', share/2)
	q.put("juliet", 'l', 1)
	assert.Equal(t, "ajk", q.takeAll(0), "one large stanza, and Juliet's share")
	at, isWaiting := q.nextChance()
	assert.True(t, isWaiting)
	assert.Equal(t, time.Second, at.Sub(q.now))

	assert.Empty(t, q.takeAll(time.Second-1))
	assert.Equal(t, "t", q.takeAll(1))
	assert.Equal(t, "l", q.takeAll(time.Second), "j and k have been read, but not t")
	assert.Equal(t, "b", q.takeAll(time.Second/2))
	assert.Equal(t, "c", q.takeAll(time.Second))
	assert.Empty(t, q.takeAll(time.Second))

	_, isWaiting = q.nextChance()
	assert.False(t, isWaiting)
	assert.Empty(t, q.lanes)
}

func TestQueueLearnsFromReplies(t *testing.T) {
	var q queueTest
	q.put("mallory", 'a', slowRate)
	q.put("mallory", 'b', slowRate)
	later := q.put("juliet", 'j', 1)
	assert.Equal(t, "aj", q.takeAll(0))
	q.confirm(later, q.now)
	assert.Equal(t, "b", q.takeAll(0))

	q.put("mallory", 'c', 1)
	q.confirm(later, q.now)
	assert.Empty(t, q.takeAll(0), "a second reply says nothing new")
}

func TestQueueLimitsAndWithdraws(t *testing.T) {
	var q queueTest
	first := q.put("mallory", 'a', maxWaiting-1)
	second := q.put("mallory", 'b', 1)
	assert.Nil(t, q.put("mallory", 'c', 1))
	assert.True(t, q.withdraw(first))
	assert.NotNil(t, q.put("mallory", 'd', 2))
	assert.True(t, q.withdraw(q.put("juliet", 'j', 1)))
	assert.Len(t, q.lanes, 1)

	assert.Equal(t, "bdd", string(q.takeInto(nil, batchSize, q.now)))
	assert.False(t, q.withdraw(second))
	assert.Nil(t, second.data, "the caller may use the slice again")
}

// TestQueueRemembersAccounts checks the limits of an account that has only
// unread stanzas, and of one that has only waiting ones.
func TestQueueRemembersAccounts(t *testing.T) {
	var q queueTest
	first := q.put("mallory", 'a', 1)
	q.put("mallory", 'b', slowRate)
	assert.Equal(t, "ab", q.takeAll(0))
	q.confirm(first, q.now)
	q.put("mallory", 'c', 1)
	assert.Empty(t, q.takeAll(0))

	q.put("tybalt", 't', maxWaiting-1)
	assert.True(t, q.withdraw(q.put("tybalt", 'u', 1)))
	assert.Nil(t, q.put("tybalt", 'v', 2))
}
