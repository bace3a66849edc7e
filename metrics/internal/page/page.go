// Package page reads docs/metrics.md. Tests compare the page with the metrics
// of the exporters.
package page

import (
	"os"
	"slices"
	"strings"
)

// Row is a metric on the page. If an exporter does not have the metric, the
// field with the exporter's name is empty.
type Row struct {
	Prometheus    string // name of the metric in Prometheus
	OpenTelemetry string // name of the metric in OpenTelemetry
	Kind, Unit    string
	Labels        []string // sorted
}

// Attributes maps labels to OpenTelemetry attributes. If a label is not in the
// map, its attribute is "push." followed by the label.
type Attributes map[string]string

// Of returns the attribute for a label.
func (a Attributes) Of(label string) string {
	if to, ok := a[label]; ok {
		return to
	}
	return "push." + label
}

// Read reads the page.
func Read(path string) (rows []Row, attributes Attributes, err error) {
	b, err := os.ReadFile(path)
	if err != nil {
		return nil, nil, err
	}
	attributes = make(Attributes)
	for line := range strings.Lines(string(b)) {
		cells := strings.Split(strings.Trim(strings.TrimSpace(line), "|"), "|")
		for i := range cells {
			cells[i] = strings.TrimSpace(cells[i])
		}
		switch {
		case !isName(cells[0]):
		case len(cells) == 5:
			rows = append(rows, rowOf(cells))
		case len(cells) == 3 && isName(cells[2]):
			attributes[name(cells[0])] = name(cells[2])
		}
	}
	return rows, attributes, nil
}

// rowOf converts a row of a table of metrics.
func rowOf(cells []string) Row {
	r := Row{
		Prometheus:    name(cells[0]),
		OpenTelemetry: name(cells[1]),
		Kind:          cells[2],
		Unit:          cells[3],
	}
	for label := range strings.SplitSeq(cells[4], ", ") {
		if label != "" {
			r.Labels = append(r.Labels, name(label))
		}
	}
	slices.Sort(r.Labels)
	return r
}

// isName reports whether a cell contains only one name in backquotes.
func isName(cell string) bool {
	return cell == "`"+name(cell)+"`" && !strings.Contains(name(cell), "`")
}

func name(cell string) string { return strings.Trim(cell, "`") }
