package sendqueue

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// TestNobodyStarves adds notifications faster than they are sent. In the order
// of arrival, each would wait a turn for each one that it finds waiting.
func TestNobodyStarves(t *testing.T) {
	known := Ticket{Lane: Known}
	room := Sender("room@muc.example.com", false)
	for name, c := range map[string]struct {
		usual, rare Ticket
		allowance   int // further turns
	}{
		"a new phone":           {known, Ticket{Lane: New}, 0},
		"a further message":     {known, Ticket{Lane: Further}, 0},
		"a known phone":         {Ticket{Lane: New}, known, 0},
		"a retry":               {known, Ticket{Lane: Retry}, 0},
		"an ignored phone":      {known, Ticket{Lane: Ignored}, 0},
		"a room":                {known, Ticket{Lane: New, Senders: room}, maxPassedCrowd},
		"a new phone in a room": {Ticket{Lane: Known, Senders: room}, Ticket{Lane: New, Senders: room}, 0},
	} {
		q := NewQueue(Limits{Slots: 64, BreakAfter: 2})
		random := rand.New(rand.NewPCG(1, 2))
		limits := make(map[Device]int)
		for turn := range 2000 {
			for i := range 2 {
				d := Device{Account: fmt.Sprint(turn, "-", i)}
				ticket := c.usual
				if random.IntN(5) == 0 {
					ticket = c.rare
				}
				if ticket.Senders == 0 {
					ticket.Senders = Sender(d.Account, false)
				}
				q.Add(d, ticket, false)
				limits[d] = turn + 4*q.Waiting() + c.allowance
			}
			p, _ := q.Next(start)
			require.NotNil(t, p, name)
			require.Less(t, turn, limits[p.Device], name)
			delete(limits, p.Device)
			q.End(p, Accepted, start)
		}
		for _, limit := range limits {
			require.GreaterOrEqual(t, limit, 2000, name)
		}
	}
}

// TestCrowdLetsOthersPass checks that a crowd's age counts only after a while.
func TestCrowdLetsOthersPass(t *testing.T) {
	q := NewQueue(Limits{Slots: 64, BreakAfter: 2})
	for i := range 100 {
		q.Add(Device{Node: fmt.Sprint(i)}, Ticket{Lane: Known}, false)
	}
	for i := range 100 {
		friend := fmt.Sprint("friend", i)
		q.Add(Device{Account: friend}, Ticket{Lane: New, Senders: Sender(friend, false)}, false)
	}
	var turnsOfCrowd []int
	for turn := range 76 {
		p, _ := q.Next(start)
		if p.inCrowd {
			turnsOfCrowd = append(turnsOfCrowd, turn)
		}
		q.End(p, Accepted, start)
	}
	assert.Equal(t, []int{67, 71, 75}, turnsOfCrowd)
}
