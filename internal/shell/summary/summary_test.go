package summary

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestLimiter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		down := errors.New("down")
		reports := make(chan Summary, 10)
		l := &Limiter{Report: func(s Summary) { reports <- s }}
		admitted := func(message string, n int) (count int) {
			for range n {
				if l.Admit(message, down) {
					count++
				}
			}
			return count
		}
		require.Equal(t, 3, admitted("store", 100))
		require.Equal(t, 1, admitted("hook", 1))
		require.Equal(t, Summary{"store", 97, down}, <-reports)
		require.Zero(t, admitted("store", 5))
		require.Equal(t, Summary{"store", 5, down}, <-reports)

		time.Sleep(interval + time.Second)
		require.Equal(t, 3, admitted("store", 4), "after a quiet minute")
		require.Equal(t, []Summary{{"store", 1, down}}, l.Flush())
		time.Sleep(time.Hour)
		require.Empty(t, reports)
	})
}
