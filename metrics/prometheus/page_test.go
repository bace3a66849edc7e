package pushprometheus

import (
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The page can name a metric, or the beginning that several metrics share.
func TestMetricsOnPageExist(t *testing.T) {
	names := slices.Collect(maps.Keys(exported(t)))
	text, err := os.ReadFile("../../docs/metrics.md")
	require.NoError(t, err)
	for _, used := range metricName.FindAllString(string(text), -1) {
		matches := func(name string) bool {
			return name == used || strings.HasSuffix(used, "_") && strings.HasPrefix(name, used)
		}
		assert.True(t, slices.ContainsFunc(names, matches), "there is no metric %s", used)
	}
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
