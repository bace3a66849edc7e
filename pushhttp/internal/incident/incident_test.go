package incident

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var start = time.Unix(1767225600, 0)

func minute(n int) time.Time { return start.Add(time.Duration(n) * time.Minute) }

func failure(account string, at time.Time) Failure {
	return Failure{Service: "push", Account: account, Error: "gone", Sent: at, Ended: at}
}

func anyService(string) bool { return true }

// Lost phones cause the same error all day.
func TestOutageStaysApart(t *testing.T) {
	var l Log
	for n := 0; n < 70; n += 10 {
		f := failure(fmt.Sprint(n), minute(n))
		f.IsOutage = n == 30
		l.Add(f)
		l.End("push", minute(n+1))
	}
	l.AddDelayed("push", "waited", minute(30))
	l.AddDelayed("push", "came later", minute(32))
	var got []string
	for _, c := range l.Select(anyService) {
		_, names := c.Users()
		got = append(got, fmt.Sprint(c.Began.Sub(start), c.Ended.Sub(start), names))
	}
	want := []string{"40m0s 1h1m0s [40 50 60]", "30m0s 31m0s [30 waited]", "0s 21m0s [0 10 20]"}
	assert.Equal(t, want, got)
}

func TestLogIsBounded(t *testing.T) {
	var l Log
	for i := range 2 * MaxUsers {
		l.Add(failure(fmt.Sprint(i), start))
	}
	addSmall := func(at time.Time) (users int) {
		for i := range 2 * MaxIncidents {
			f := failure("juliet", at)
			f.Service = fmt.Sprint(at, i)
			l.Add(f)
		}
		all := l.Select(anyService)
		require.Len(t, all, MaxIncidents)
		users, _ = all[MaxIncidents-1].Users()
		return users
	}
	assert.Equal(t, MaxUsers, addSmall(start.Add(keepFor)))
	assert.Equal(t, 1, addSmall(start.Add(2*keepFor)))
}
