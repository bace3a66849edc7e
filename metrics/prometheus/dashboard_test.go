package pushprometheus

import (
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/test/testenv"
)

// This file tests the dashboard's variables, with one scrape a minute.

// asGrafanaSends returns a query for points that are step apart, and lie
// between two scrapes. Grafana takes a query's interval for the time between
// scrapes, and by default 15 seconds (calculateRateInterval in
// pkg/promlib/models/query.go).
func asGrafanaSends(t *testing.T, expr, interval string, step time.Duration) string {
	scrape, err := time.ParseDuration(cmp.Or(interval, "15s"))
	require.NoError(t, err)
	window := fmt.Sprintf("[%.0fs] offset 15s", max(step+scrape, 4*scrape).Seconds())
	return strings.ReplaceAll(expr, "[$__rate_interval]", window)
}

// The series have no job, which the choice All must also match.
func TestEachQueryHasData(t *testing.T) {
	testenv.Long(t)
	var queries []string
	names := make(map[string]bool)
	for _, p := range readPanelsWith(t, "$job", defaultJob(t), "$service", ".*") {
		for _, target := range p.Targets {
			query := asGrafanaSends(t, target.Expr, target.Interval, 15*time.Second)
			queries = append(queries, "absent("+query+")")
			for _, name := range metricName.FindAllString(query, -1) {
				names[name] = true
			}
		}
	}
	var series strings.Builder
	for name := range names {
		for i, labels := range []string{
			`state="owned",outcome="accepted",reason="errors",result="written",le="1"`,
			`state="alive",outcome="transient",reason="elsewhere",result="refused",le="2"`,
			`state="missing",le="+Inf"`,
		} {
			fmt.Fprintf(&series, "  - {series: '%s{%s}', values: 0+%dx70}\n", name, labels, i+1)
		}
	}
	expectEmpty(t, "", series.String(), queries)
}

// defaultJob returns the value that the variable job has at first.
func defaultJob(t *testing.T) string {
	data, err := os.ReadFile("dashboard.json")
	require.NoError(t, err)
	var board struct {
		Templating struct {
			List []struct {
				Name, AllValue string
				Current        struct{ Value string }
			}
		}
	}
	require.NoError(t, json.Unmarshal(data, &board))
	for _, v := range board.Templating.List {
		if v.Name == "job" && v.Current.Value == "$__all" {
			return v.AllValue
		}
	}
	require.FailNow(t, "no variable job has the default All")
	return ""
}

// The dashboard shows a week, with a point for each ten minutes. In each minute
// between two points, a notification is lost for another reason.
func TestNoLossBetweenPoints(t *testing.T) {
	testenv.Long(t)
	var series strings.Builder
	for minute := range 10 {
		const format = `  - {series: 'push_drops_total{reason="r%d"}', values: 0x%d 1x40}` + "\n"
		fmt.Fprintf(&series, format, minute, 35+minute)
	}
	var query string
	for _, p := range readPanelsWith(t, "$job", ".*") {
		if p.Title == "Dropped notifications" {
			query = asGrafanaSends(t, p.Targets[0].Expr, p.Targets[0].Interval, 10*time.Minute)
		}
	}
	reasons := "count(max_over_time((" + query + ")[1h:10m]) > 0)"
	expectEmpty(t, "", series.String(), []string{differs(reasons, 10)})
}

func TestEachQuerySelectsJob(t *testing.T) {
	selector := regexp.MustCompile(metricName.String() + `(\{[^}]*\})?`)
	for _, p := range readPanelsWith(t) {
		for _, target := range p.Targets {
			for _, s := range selector.FindAllString(target.Expr, -1) {
				assert.Contains(t, s, `job=~"$job"`, p.Title)
			}
		}
	}
}

func TestCountsNameTheirPeriod(t *testing.T) {
	for _, p := range readPanels(t) {
		for _, target := range p.Targets {
			if strings.Contains(target.Expr, "increase(") {
				assert.Regexp(t, "(four|five) minutes", p.Description, p.Title)
			}
		}
	}
}
