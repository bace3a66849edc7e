package pushprometheus

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/test/testenv"
)

// This file checks each alert and the panels after a failed scrape, after a
// restart, and with several nodes. Prometheus scrapes once a minute. The cases
// of single rules are in alerts_test.yml.

// nodeSeries contains the series of a node, with their values while it is well
// and while it has every fault at once. The value of a counter is its increase
// in a minute.
var nodeSeries = []struct {
	name         string
	well, faulty float64
}{
	{`push_service_broken{service="silent"}`, 0, 1},
	{`push_service_waiting{service="silent"}`, 0, 9},
	{`push_service_in_flight{service="silent"}`, 0, 2},
	{`push_service_waiting_accounts{service="silent"}`, 0, 7},
	{`push_service_oldest_waiting_seconds{service="silent"}`, 0, 3600},
	{`push_service_oldest_waiting_seconds{service="late"}`, 0, 3600},
	{`push_service_refused_accounts{service="refusing"}`, 0, 7},
	{`push_replies_total{service="flaky",outcome="accepted"}`, 60, 30},
	{`push_replies_total{service="flaky",outcome="transient"}`, 0, 30},
	{`push_replies_total{service="flaky",outcome="postponed"}`, 300, 300},
	{`push_replies_total{service="flaky",outcome="dropped"}`, 300, 300},
	{`push_delivery_seconds_bucket{service="slow",class="important",le="10"}`, 60, 0},
	{`push_delivery_seconds_bucket{service="slow",class="important",le="30"}`, 60, 60},
	{`push_delivery_seconds_bucket{service="slow",class="important",le="+Inf"}`, 60, 60},
	{`push_delivery_seconds_count{service="slow",class="important"}`, 60, 60},
	{`push_drops_total{reason="no-way-back"}`, 0, 1},
	{`push_registration_changes_total{change="disabled",reason="errors"}`, 1, 8},
	{`push_registration_changes_total{change="disabled",reason="elsewhere"}`, 2, 2},
	{`push_store_errors_total{call="Store.List"}`, 0, 10},
	{`push_store_seconds_bucket{call="Store.List",le="0.5"}`, 600, 0},
	{`push_store_seconds_bucket{call="Store.List",le="1"}`, 600, 20},
	{`push_store_seconds_bucket{call="Store.List",le="+Inf"}`, 600, 20},
	{`push_store_seconds_count{call="Store.List"}`, 600, 20},
	{`push_recorder_failing{}`, 0, 1},
	{`push_cluster_partitions_configured{}`, partitions, partitions},
	{`push_cluster_partitions{state="stuck"}`, 0, 1},
	{`push_cluster_nodes{state="missing"}`, 0, 1},
	{`push_cluster_refusing_seconds{}`, 0, 90},
	{`push_cluster_lag_messages{}`, 0, 20000},
	{`push_cluster_lives_total{}`, 0, 1},
	{`push_cluster_behind{}`, 0, 1},
	{`push_cluster_late_copies{}`, 0, 1},
	{`push_cluster_edited_settings{}`, 0, 1},
	{`push_cluster_unreported_events{}`, 0, 7},
}

const (
	allDevices = 9000
	partitions = 60
	// troubleAt is the minute in which a scrape fails.
	troubleAt = 35
	// lastMinute is more than half an hour after troubleAt, when the failed
	// scrape has left the window of PushRegistrationsDisabled.
	lastMinute = 70
)

// fleet describes the nodes of a job.
type fleet struct {
	name  string
	nodes int
	// cluster is set if the nodes are a cluster. Otherwise they share a
	// database.
	cluster bool
}

var fleets = []fleet{
	{name: "one server", nodes: 1},
	{name: "three servers with one database", nodes: 3},
	{name: "a cluster", nodes: 3, cluster: true},
}

// scrapeTrouble describes why a scrape fails in the minute troubleAt.
type scrapeTrouble struct {
	name string
	// all is set if it affects all nodes, and not only the first.
	all bool
	// restart is set if the nodes restart. moves is set if they then have new
	// addresses.
	restart, moves bool
}

var scrapeTroubles = []scrapeTrouble{
	{name: "a scrape fails"},
	{name: "all scrapes fail", all: true},
	{name: "a node restarts", restart: true},
	{name: "all nodes restart", all: true, restart: true},
	{name: "a node restarts at another address", restart: true, moves: true},
}

// series returns the input series for promtool. If faulty is set, the first
// node has every fault.
func (f fleet) series(trouble scrapeTrouble, faulty bool) string {
	var out strings.Builder
	for node := range f.nodes {
		own := trouble
		if node > 0 && !trouble.all {
			own = scrapeTrouble{}
		}
		for name, value := range f.values(faulty && node == 0) {
			if !f.cluster && strings.HasPrefix(name, "push_cluster_") {
				continue
			}
			for instance, samples := range own.scrape(fmt.Sprint("n", node), name, value) {
				labels := fmt.Sprintf(`{job="push",instance=%q,`, instance)
				fmt.Fprintf(&out, "  - {series: '%s', values: '%s'}\n",
					strings.Replace(name, "{", labels, 1), samples)
			}
		}
	}
	return out.String()
}

// values returns the values of a node, by the name of the series.
func (f fleet) values(faulty bool) map[string]float64 {
	devices := allDevices
	if f.cluster {
		devices /= f.nodes
	}
	owned := partitions / f.nodes
	if faulty {
		owned--
	}
	values := map[string]float64{
		`push_registrations{state="enabled"}`:    float64(devices),
		`push_cluster_partitions{state="owned"}`: float64(owned),
		`push_cluster_nodes{state="alive"}`:      float64(f.nodes),
	}
	for _, s := range nodeSeries {
		values[s.name] = s.well
		if faulty {
			values[s.name] = s.faulty
		}
	}
	return values
}

var counterName = regexp.MustCompile(`_(total|bucket|count)\{`)

// scrape returns the samples of a series, by instance. The zero scrapeTrouble
// lets no scrape fail.
func (s scrapeTrouble) scrape(instance, name string, value float64) map[string]string {
	var gauge, step float64
	if counterName.MatchString(name) {
		step = value
	} else {
		gauge = value
	}
	// from returns the samples of a process that has run for age minutes.
	from := func(age, minutes int) string {
		return fmt.Sprintf("%v+%vx%d ", gauge+step*float64(age), step, minutes-1)
	}
	const uptime = 1000
	const rest = lastMinute - troubleAt
	if s.name == "" {
		return map[string]string{instance: from(uptime, lastMinute+1)}
	}
	before := from(uptime, troubleAt) + "stale "
	if !s.restart {
		return map[string]string{instance: before + from(uptime+troubleAt+1, rest)}
	}
	after := from(0, rest)
	if strings.HasPrefix(name, "push_registrations{") { // the first scrape has no count
		after = "_ " + from(1, rest-1)
	}
	if s.moves {
		absent := strings.Repeat("_ ", troubleAt+1)
		return map[string]string{instance: before, instance + "-new": absent + after}
	}
	return map[string]string{instance: before + after}
}

// expectEmpty checks with promtool that no query has a result in lastMinute.
func expectEmpty(t *testing.T, ruleFile, series string, queries []string) {
	t.Helper()
	var test strings.Builder
	fmt.Fprintf(&test, "rule_files: [%s]\ntests:\n- interval: 1m\n", ruleFile)
	fmt.Fprintf(&test, "  input_series:\n%s  promql_expr_test:\n", series)
	for _, q := range queries {
		fmt.Fprintf(&test, "  - {eval_time: %dm, expr: %q}\n", lastMinute, q)
	}
	file := filepath.Join(t.TempDir(), "test.yml")
	require.NoError(t, os.WriteFile(file, []byte(test.String()), 0o600))
	out, err := exec.Command(promtool(t), "test", "rules", file).CombinedOutput()
	assert.NoError(t, err, "%s", out)
}

// TestAlertsAfterTrouble checks that a failed scrape or a restart fires no
// alert on nodes that are well. On a faulty node, a failed scrape must not
// interrupt any alert, and each alert must fire again after a restart.
func TestAlertsAfterTrouble(t *testing.T) {
	testenv.Slow(t)
	testenv.Long(t)
	rules, alerts := readAlerts(t)
	for _, f := range fleets {
		for _, trouble := range scrapeTroubles {
			if trouble.all && f.nodes == 1 {
				continue
			}
			t.Run(f.name+"/"+trouble.name, func(t *testing.T) {
				// The first half hour is left out, because the counters begin
				// above zero.
				expectEmpty(t, rules, f.series(trouble, false),
					[]string{`count_over_time(ALERTS{alertstate="firing"}[38m])`})

				minutes := 40
				if trouble.restart {
					minutes = 15
				}
				var queries []string
				for _, a := range alerts {
					if f.cluster || !strings.HasPrefix(a, "PushCluster") {
						queries = append(queries, notFiring(a, minutes))
					}
				}
				expectEmpty(t, rules, f.series(trouble, true), queries)
			})
		}
	}
}

// readAlerts returns the path of the rules, and the names of all alerts.
func readAlerts(t *testing.T) (rules string, alerts []string) {
	rules, err := filepath.Abs("alerts.yml")
	require.NoError(t, err)
	data, err := os.ReadFile(rules)
	require.NoError(t, err)
	for _, m := range regexp.MustCompile(`- alert: (\w+)`).FindAllStringSubmatch(string(data), -1) {
		alerts = append(alerts, m[1])
	}
	require.NotEmpty(t, alerts)
	return rules, alerts
}

// TestAlertsJudgeEachJobAlone lets a cluster have every fault. Another job has
// nodes with the same names, which are well, and whose notifications all push
// services accept. A third cluster has the faults too, but no job.
func TestAlertsJudgeEachJobAlone(t *testing.T) {
	testenv.Slow(t)
	testenv.Long(t)
	rules, alerts := readAlerts(t)
	cluster := fleet{nodes: 3, cluster: true}
	faulty := cluster.series(scrapeTrouble{}, true)
	well := cluster.series(scrapeTrouble{}, false)
	for _, service := range []string{"silent", "late", "refusing", "flaky"} {
		well += fmt.Sprintf(`  - {series: 'push_replies_total{job="push",service=%q,`+
			`outcome="accepted"}', values: 0+9000x70}`+"\n", service)
	}
	series := faulty + strings.ReplaceAll(well, `job="push"`, `job="staging"`) +
		strings.ReplaceAll(faulty, `job="push",`, "")
	queries := []string{`count_over_time(ALERTS{job="staging"}[38m])`}
	for _, alert := range alerts {
		for _, selector := range []string{`ALERTS{job="push",`, `ALERTS{job="",`} {
			queries = append(queries, strings.Replace(notFiring(alert, 40), "ALERTS{", selector, 1))
		}
	}
	expectEmpty(t, rules, series, queries)

	// These faults do not reach each branch of each rule.
	data, err := os.ReadFile(rules)
	require.NoError(t, err)
	grouping := regexp.MustCompile(`\b(sum|min|max|avg|count|by|on) ?\([^)]*`)
	for _, g := range grouping.FindAllString(string(data), -1) {
		assert.Regexp(t, `^(by|on) \(job\b`, g)
	}
}

// notFiring returns a query that has a result unless the alert has fired in
// each of the last minutes. The range begins between two evaluations, because
// only Prometheus 2 includes a sample at its start.
func notFiring(alert string, minutes int) string {
	return fmt.Sprintf(
		`absent(count_over_time(ALERTS{alertname=%q,alertstate="firing"}[%ds]) == %d)`,
		alert, 60*minutes-30, minutes)
}

// panel is a panel of the dashboard.
type panel struct {
	Title, Type, Description string
	Targets                  []struct {
		Expr, Interval string
		Instant        bool
	}
	FieldConfig struct{ Defaults struct{ Unit string } }
}

// readPanels returns the panels as Grafana shows them by default.
func readPanels(t *testing.T) []panel {
	return readPanelsWith(t, "$__rate_interval", "4m", "$job", ".*", "$service", ".*")
}

// readPanelsWith returns the panels. The arguments are pairs of a variable and
// its value.
func readPanelsWith(t *testing.T, variables ...string) []panel {
	data, err := os.ReadFile("dashboard.json")
	require.NoError(t, err)
	text := strings.NewReplacer(variables...).Replace(string(data))
	var board struct{ Panels []panel }
	require.NoError(t, json.Unmarshal([]byte(text), &board))
	require.NotEmpty(t, board.Panels)
	return board.Panels
}

// TestPanelsAfterTrouble checks the values of panels that combine nodes. It
// also checks that a failed scrape of one node bends no line of any panel.
func TestPanelsAfterTrouble(t *testing.T) {
	testenv.Slow(t)
	testenv.Long(t)
	for _, f := range fleets {
		want := map[string]float64{
			"Failing":            30 / float64(60*f.nodes),
			"Devices by state":   allDevices,
			"Changes of devices": float64(4 * (7 + f.nodes)),
		}
		var queries []string
		for _, p := range readPanels(t) {
			if value, ok := want[p.Title]; ok {
				queries = append(queries, differs(p.Targets[0].Expr, value))
			}
			for _, target := range p.Targets {
				queries = append(queries, fmt.Sprintf(
					"min_over_time((%s)[45m:1m]) < 0.99 * max_over_time((%[1]s)[45m:1m])",
					target.Expr))
			}
		}
		t.Run(f.name, func(t *testing.T) {
			expectEmpty(t, "", f.series(scrapeTroubles[0], true), queries)
		})
	}
}

// differs returns a query that has a result unless expr has the given value.
func differs(expr string, value float64) string {
	return fmt.Sprintf("absent(abs((%s) - %v) < 0.001)", expr, value)
}

// TestSilentServiceCountsOnce checks the panel of services that do not answer,
// with a service that answers neither of two nodes.
func TestSilentServiceCountsOnce(t *testing.T) {
	testenv.Long(t)
	const series = `  - {series: 'push_service_broken{instance="a",service="s"}', values: 1x70}
  - {series: 'push_service_broken{instance="b",service="s"}', values: 1x70}
`
	panels := readPanels(t)
	i := slices.IndexFunc(panels, func(p panel) bool {
		return p.Title == "Push services not answering"
	})
	require.GreaterOrEqual(t, i, 0)
	expectEmpty(t, "", series, []string{differs(panels[i].Targets[0].Expr, 1)})
}

// TestPanelDisplay checks that a panel with a single number shows no old value
// while the server is down, and that no count is shown as "Yes".
func TestPanelDisplay(t *testing.T) {
	truth := regexp.MustCompile(`push_cluster_(behind|outdated)|> bool`)
	for _, p := range readPanels(t) {
		for _, target := range p.Targets {
			// The description of Failing says that it keeps its last value.
			if p.Type == "stat" && p.Title != "Failing" {
				assert.True(t, target.Instant, p.Title)
			}
			if p.FieldConfig.Defaults.Unit == "bool_yes_no" {
				assert.Regexp(t, truth, target.Expr, p.Title)
			}
		}
	}
}
