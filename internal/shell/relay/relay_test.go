package relay

import (
	"strings"
	"testing"
	"uuid"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// recorder is a Carrier and a Waiter that keeps what it gets.
type recorder struct {
	tags    []string
	replies []Reply
	closed  bool
}

func (c *recorder) Receive(r Reply) { c.replies = append(c.replies, r) }
func (c *recorder) IsClosed() bool  { return c.closed }

func (c *recorder) Carry(tag string, r Reply) {
	c.tags = append(c.tags, tag)
	c.Receive(r)
}

func joined() (*Exchange, *recorder) {
	x := New()
	c := new(recorder)
	x.AddCarrier(c)
	return x, c
}

func TestReplyReachesItsWaiter(t *testing.T) {
	a, _ := joined()
	b, carrier := joined()
	id := a.NewID(nil)
	assert.Regexp(t, `^[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}$`, id)
	waiter := new(recorder)
	a.Await(id, waiter)
	b.Pass(Reply{ID: id})
	require.Equal(t, []string{a.Tag()}, carrier.tags)
	a.Receive(carrier.replies[0])
	a.Forget(id)
	a.Receive(carrier.replies[0])
	assert.Equal(t, []Reply{{ID: id}}, waiter.replies)
	assert.Empty(t, a.waiters)
}

// Nodes of other versions must recognise this ID.
func TestFormatOfID(t *testing.T) {
	assert.Equal(t, "0102", tagOf("01020304-0506-4708-890a-0b0c705e7a02"))
}

func TestOutsideCluster(t *testing.T) {
	x := New()
	assert.Equal(t, "plain", x.NewID(func() string { return "plain" }))
	x.Await("plain", new(recorder))
	assert.Empty(t, x.waiters)
}

func TestRepliesWaitForTheFirstCarrier(t *testing.T) {
	sender, _ := joined()
	x := New()
	for range maxEarly {
		x.Pass(Reply{ID: sender.NewID(nil)})
	}
	id := sender.NewID(nil)
	buffer := []byte("<iq/>")
	x.Pass(Reply{ID: id, XML: buffer})
	clear(buffer) // the server reads the next stanza
	x.Pass(Reply{ID: id, XML: make([]byte, maxEarlyXML+1)})

	first := new(recorder)
	x.AddCarrier(first)
	require.Len(t, first.replies, maxEarly)
	assert.Equal(t, Reply{ID: id, XML: []byte("<iq/>")}, first.replies[maxEarly-1])
	assert.Equal(t, sender.Tag(), first.tags[maxEarly-1])
	second := new(recorder)
	x.AddCarrier(second)
	assert.Empty(t, second.replies)
}

func TestOtherStanzasStay(t *testing.T) {
	x, carrier := joined()
	for _, id := range []string{"", "1", strings.Repeat("-", idLength), uuid.NewV4().String()} {
		x.Pass(Reply{ID: id})
	}
	long := strings.Repeat("x", 1<<20)
	x.Pass(Reply{ID: x.NewID(nil), From: long})
	require.Empty(t, carrier.replies)

	x.Pass(Reply{ID: x.NewID(nil), Error: &Error{long, long, long}})
	short := long[:maxText]
	assert.Equal(t, &Error{short, short, short}, carrier.replies[0].Error)
}

func TestCarriersDoNotPileUp(t *testing.T) {
	x, closed := joined()
	closed.closed = true
	open := new(recorder)
	x.AddCarrier(open)
	x.AddCarrier(open)
	x.Pass(Reply{ID: x.NewID(nil)})
	assert.Empty(t, closed.replies)
	assert.Len(t, open.replies, 1)
}

func FuzzTagOf(f *testing.F) {
	f.Add(uuid.NewV4().String())
	f.Fuzz(func(t *testing.T, id string) {
		assert.Contains(t, []int{0, 2 * randomAt}, len(tagOf(id)))
	})
}
