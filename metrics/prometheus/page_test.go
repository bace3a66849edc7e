package pushprometheus

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/metrics/internal/page"
)

// TestPage checks that docs/metrics.md has a row for each metric, with the
// right labels, kind and unit, and no row for metrics that do not exist.
func TestPage(t *testing.T) {
	rows, _, err := page.Read("../../docs/metrics.md")
	require.NoError(t, err)
	m := New(Config{})
	histograms := make(map[string]bool)
	described := func(c prometheus.Collector) (ds []string) {
		ch := make(chan *prometheus.Desc, 200)
		c.Describe(ch)
		close(ch)
		for d := range ch {
			ds = append(ds, d.String())
		}
		return ds
	}
	name := func(desc string) string {
		return regexp.MustCompile(`fqName: "([^"]+)"`).FindStringSubmatch(desc)[1]
	}
	for _, c := range m.collected {
		if _, is := c.(*prometheus.CounterVec); !is {
			histograms[name(described(c)[0])] = true
		}
	}
	require.Len(t, histograms, 4)
	exported := make(map[string]bool)
	for _, desc := range described(m) {
		n := name(desc)
		exported[n] = true
		i := slices.IndexFunc(rows, func(r page.Row) bool { return r.Prometheus == n })
		if !assert.GreaterOrEqual(t, i, 0, "the page has no row for %s", n) {
			continue
		}
		var labels []string
		if l := regexp.MustCompile(`variableLabels: \{([^}]*)\}`).FindStringSubmatch(
			desc)[1]; l != "" {
			labels = strings.Split(l, ",")
		}
		slices.Sort(labels)
		r := rows[i]
		assert.Equal(t, labels, r.Labels, n)
		kind := "gauge"
		switch {
		case histograms[n]:
			kind = "histogram"
		case strings.HasSuffix(n, "_total"):
			kind = "counter"
		}
		assert.Equal(t, kind, r.Kind, n)
		assert.Equal(t, strings.Contains(n, "_seconds"), r.Unit == "seconds", "%s: %s", n, r.Unit)
		assert.Equal(t, strings.Contains(n, "_bytes"), r.Unit == "bytes", "%s: %s", n, r.Unit)
	}
	for _, r := range rows {
		assert.True(t, exported[r.Prometheus], "the page has a row for %s, which does not exist",
			r.Prometheus)
	}
	assert.Equal(t, len(exported), len(rows))
}

// TestDisabledCounterStartsAtZero checks that the counter of disabled
// registrations exists before the first one is disabled. Otherwise alerts would
// miss the first.
func TestDisabledCounterStartsAtZero(t *testing.T) {
	m := New(Config{})
	require.NoError(t,
		testutil.CollectAndCompare(
			m.changes, strings.NewReader(`# HELP push_registration_changes_total Changes to the registrations of devices. A disabled device gets no notifications.
# TYPE push_registration_changes_total counter
push_registration_changes_total{change="disabled",reason="errors"} 0
`)))
}

// TestScrapeConfiguration checks the Prometheus configuration in
// docs/metrics.md with promtool.
func TestScrapeConfiguration(t *testing.T) {
	tool := promtool(t)
	text, err := os.ReadFile("../../docs/metrics.md")
	require.NoError(t, err)
	found := regexp.MustCompile("(?s)```yaml\n(.*?)```").FindSubmatch(text)
	require.NotNil(t, found)
	rules, err := os.ReadFile("alerts.yml")
	require.NoError(t, err)
	dir := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(dir, "alerts.yml"), rules, 0o600))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "prometheus.yml"), found[1], 0o600))
	out, err := exec.Command(tool, "check", "config",
		filepath.Join(dir, "prometheus.yml")).CombinedOutput()
	require.NoError(t, err, "%s", out)
	require.Contains(t, string(out), "rules found")
}
