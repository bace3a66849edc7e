package pushtest

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/wishes"
)

// This file tests a Store with the largest values.

// These are the sizes that the comments of push.Store and push.Keeper demand,
// in bytes.
const (
	addressBytes = 512
	// deviceBytes is the size of the longest resource with push.Push2Node, or
	// with the marks that Registration.Client describes.
	deviceBytes = 1040
	// causeBytes is the size of the longest condition of an error, with the
	// mark that Health.Cause describes.
	causeBytes = 81
	stateBytes = 1 << 20
)

// These are the sizes of the longest JIDs (RFC 7622 §3.1).
const (
	bareJIDBytes = 2047
	fullJIDBytes = 3071
)

// hugeBytes is the size at which the tests try a field that only the host
// limits. Such a value does not fit into MySQL's types TEXT and BLOB.
const hugeBytes = 1 << 16

// letters returns n letters that a database can hardly compress.
func letters(n int) string {
	rng := rand.New(rand.NewPCG(1, 2))
	b := make([]byte, n)
	for i := range b {
		b[i] = byte('a' + rng.IntN(26))
	}
	return string(b)
}

// padded puts letters before s, so that the result has size bytes.
func padded(s string, size int) string { return letters(size-len(s)) + s }

// sizedFields lists the fields whose size can vary.
var sizedFields = []struct {
	name     string
	required int // a Store must accept this size
	largest  int // a Store must store this size whole, or refuse it
	grow     func(r *push.Registration, size int)
}{
	{"Account", addressBytes, bareJIDBytes, func(r *push.Registration, size int) {
		r.Account = padded(r.Account, size)
	}},
	{"Service", addressBytes, fullJIDBytes, func(r *push.Registration, size int) {
		r.Service = padded(r.Service, size)
	}},
	{"Node", deviceBytes, hugeBytes, func(r *push.Registration, size int) {
		r.Node = padded(r.Node, size)
	}},
	{"Client", deviceBytes, hugeBytes, func(r *push.Registration, size int) {
		r.Client = letters(size)
	}},
	{"Options", push.MaxFormBytes, 2 * hugeBytes, growOptions},
	{"Wishes", wishes.MaxWishesBytes, wishes.MaxWishesBytes, growWishes},
	{"Health.Cause", causeBytes, causeBytes, func(r *push.Registration, size int) {
		r.Health = push.Health{Disabled: baseTime, Cause: letters(size)}
	}},
}

// growOptions gives r a form of the given size, as push.MaxFormBytes counts it.
// JSON and XML need several bytes for each character of its value.
func growOptions(r *push.Registration, size int) {
	const overhead = len("a") + 2*16
	r.Options = []push.Field{{Var: "a", Values: []string{strings.Repeat("&", size-overhead)}}}
}

// growWishes gives r the longest lists that Wishes can have, and an encoding of
// the given size.
func growWishes(r *push.Registration, size int) {
	w := &wishes.Wishes{Groupchat: true}
	for i := range wishes.MaxListed {
		w.Muted = append(w.Muted, fmt.Sprintf("muted-contact-%03d@example.com", i))
		w.Rooms = append(w.Rooms, wishes.Room{Room: fmt.Sprintf("room-%03d@rooms.example.com", i)})
	}
	encoded, _ := w.MarshalBinary() // the error is always nil
	for i := range size - len(encoded) {
		w.Rooms[i%len(w.Rooms)].Nick += "n"
	}
	r.Wishes = w
}

func fieldsAtLimit(t *storeTest) {
	for _, f := range sizedFields {
		t.withSize(f.name, f.required, func(t *storeTest) {
			r := t.device("n1", 0)
			f.grow(&r, f.required)
			t.enable(r, 0)
			t.wantWhole(r)
		})
		if f.largest == f.required {
			continue
		}
		t.withSize(f.name, f.largest, func(t *storeTest) {
			r := t.device("n1", 0)
			f.grow(&r, f.largest)
			t.wantWholeOrRefused(r)
		})
	}
}

// withSize runs a subtest for one size of a field, with accounts of its own.
func (t *storeTest) withSize(field string, size int, test func(t *storeTest)) {
	t.Run(fmt.Sprintf("%s of %d bytes", field, size), func(sub *testing.T) {
		test(&storeTest{T: sub, Store: t.Store, runID: rand.Uint64()})
	})
}

// wantWhole checks that r is the only registration of its account, and that it
// can be updated and removed.
func (t *storeTest) wantWhole(r push.Registration) {
	t.Helper()
	t.wantListed(r.Account, r)
	t.wantListed(r.Account, t.update(r, push.Update{Errors: 1}))
	t.wantKeys("removed", t.remove(r.Account, r.Key), r.Key)
	t.wantListed(r.Account)
}

// wantWholeOrRefused enables r, which the Store may refuse.
func (t *storeTest) wantWholeOrRefused(r push.Registration) {
	t.Helper()
	_, err := t.Enable(context.Background(), r, 0)
	switch {
	case err == nil:
		t.wantWhole(r)
	case errors.Is(err, push.ErrUnstorable):
		t.wantListed(r.Account)
	default:
		t.Fatalf("Enable of %s: got %v, want nil or an error that wraps push.ErrUnstorable",
			describeKey(r.Key), err)
	}
}

// longKeysApart stores registrations in which all fields are at their limits,
// and that differ only in one last byte. An index of prefixes confuses them.
func longKeysApart(t *storeTest) {
	r := t.device("n1", 0)
	for _, f := range sizedFields {
		f.grow(&r, f.required)
	}
	otherNode := r
	otherNode.Node = r.Node[:len(r.Node)-1] + "x"
	otherService := r
	otherService.Service = r.Service[:len(r.Service)-1] + "x"
	otherAccount := r
	otherAccount.Account = r.Account[:len(r.Account)-1] + "x"
	for _, r := range []push.Registration{r, otherNode, otherService, otherAccount} {
		t.enable(r, 0)
	}
	t.wantWhole(otherAccount)
	t.wantListed(r.Account, r, otherNode, otherService)
}

func numbersAtLimit(t *storeTest) {
	late := time.Date(2200, 1, 2, 3, 4, 5, 999_999_000, time.FixedZone("east", 5*3600))
	u := push.Update{
		Errors: math.MaxInt32, Refusals: math.MaxInt32,
		Failing: late, Disabled: late, Cause: letters(causeBytes),
	}
	t.updates(push.Update{Succeeded: late}, u)

	r := t.registration("juliet", Service, "n1", 0)
	r.Enabled = late
	r.Health = u.Apply(push.Health{Succeeded: late})
	t.enable(r, 0)
	t.want("juliet", r)
}
