package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"iter"
	"regexp"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/addr"
	"github.com/xmpp-push/push/store/sql"
)

// This file turns the rows of an import into registrations. The errors name the
// line. They do not quote values, which can be secret.

// An entry is a registration in the file.
type entry struct {
	push.Registration
	line int
}

// entries reads a file. After an error in the values of a row, it continues
// with the next row. Any other error ends the iteration.
func entries(file io.Reader) iter.Seq2[entry, error] {
	return func(yield func(entry, error) bool) {
		t := newTable(file)
		h, err := readColumns(t)
		if err != nil {
			yield(entry{}, err)
			return
		}
		for {
			cells, err := t.readRow()
			if err == io.EOF {
				return
			}
			if err != nil {
				yield(entry{}, err)
				return
			}
			cells = trimEmpty(cells, len(h.names))
			if h.ignores(cells) {
				continue
			}
			reg, err := h.registration(cells)
			if err != nil {
				err = fmt.Errorf("line %d: %w", t.start, err)
			}
			if !yield(entry{Registration: reg, line: t.start}, err) {
				return
			}
		}
	}
}

// trimEmpty removes empty cells at the end of a row, but keeps at least n.
func trimEmpty(cells []cell, n int) []cell {
	for len(cells) > n && strings.TrimSpace(cells[len(cells)-1].text) == "" {
		cells = cells[:len(cells)-1]
	}
	return cells
}

// A header describes the columns of a file.
type header struct {
	names []string
	tabs  bool // whether tabs separate the columns
}

// readColumns reads the header of a table and checks it.
func readColumns(t *table) (header, error) {
	cells, err := t.readHeader()
	if err != nil {
		return header{}, err
	}
	h := header{tabs: t.separator == "\t"}
	for i, c := range trimEmpty(cells, 0) {
		name := columnName(c)
		if new(row).field(name) == nil || slices.Contains(h.names, name) {
			return header{}, fmt.Errorf("line %d: column %d is repeated, or is none of account, "+
				"service, node, client, resource, enabled and options", t.start, i+1)
		}
		h.names = append(h.names, name)
	}
	if !slices.Contains(h.names, "service") || !slices.Contains(h.names, "node") {
		return header{}, fmt.Errorf(
			"line %d: the header needs the columns account, service and node", t.start)
	}
	return h, nil
}

// columnName returns the name in a cell of the header. As in the names of
// settings, case and punctuation do not matter.
func columnName(c cell) string {
	return strings.Map(func(r rune) rune {
		if r == '_' || r == '-' || unicode.IsSpace(r) {
			return -1
		}
		return unicode.ToLower(r)
	}, c.text)
}

// ignores reports whether a row is empty, or is the header of another file that
// was appended.
func (h header) ignores(cells []cell) bool {
	hasText := func(c cell) bool { return strings.TrimSpace(c.text) != "" }
	isName := func(c cell, name string) bool { return columnName(c) == name }
	return !slices.ContainsFunc(cells, hasText) || slices.EqualFunc(cells, h.names, isName)
}

// escaped matches how PostgreSQL's COPY and the command mysql write a backslash
// or white space into a tab-separated file.
var escaped = regexp.MustCompile(`\\[\\nrt]`)

// registration returns the registration in a row.
func (h header) registration(cells []cell) (push.Registration, error) {
	if len(cells) != len(h.names) {
		return push.Registration{}, fmt.Errorf("it has %d columns, but the header has %d",
			len(cells), len(h.names))
	}
	var r row
	for i, c := range cells {
		text, err := h.value(h.names[i], c)
		if err != nil {
			return push.Registration{}, err
		}
		*r.field(h.names[i]) = text
	}
	return r.registration()
}

// value returns the value in a cell of the named column.
func (h header) value(name string, c cell) (string, error) {
	switch {
	case !utf8.ValidString(c.text):
		return "", errors.New("it is not UTF-8; save the file as UTF-8")
	case c.quoted:
		return c.text, nil
	case c.text == "NULL" && name == "node":
		return "", errors.New("node is NULL; leave it empty, or put it in quotes if it is a token")
	case c.text == "NULL", c.text == `\N`:
		return "", nil
	case h.tabs && escaped.MatchString(c.text):
		return "", fmt.Errorf("%s has a backslash that may be an escape; export as CSV", name)
	}
	return c.text, nil
}

// A row contains the values of a line.
type row struct {
	account, service, node, client, resource, enabled, options string
}

// field returns the field for a column, or nil if there is no such column.
func (r *row) field(column string) *string {
	switch column {
	case "account":
		return &r.account
	case "service":
		return &r.service
	case "node":
		return &r.node
	case "client":
		return &r.client
	case "resource":
		return &r.resource
	case "enabled":
		return &r.enabled
	case "options":
		return &r.options
	}
	return nil
}

// rounded matches a long number after a spreadsheet has dropped its digits.
var rounded = regexp.MustCompile(`^\d([.,]\d+)?E\+\d+$`)

// registration checks r in the same way as a client's request.
func (r *row) registration() (push.Registration, error) {
	var none push.Registration
	full, err := parseJID(r.account)
	account := full.Bare().String()
	if err != nil || full.Localpart() == "" {
		return none, errors.New("account is not a JID such as juliet@example.com")
	}
	if rounded.MatchString(r.node) {
		return none, errors.New(
			"node is a number that a spreadsheet has rounded; export the file again")
	}
	key := push.Key{Service: strings.TrimSpace(r.service), Node: r.node}
	enable, err := parseEnable(account, key, r.options)
	if err != nil {
		return none, err
	}
	if len(account)+len(enable.Service)+len(enable.Node) > sqlstore.MaxKey {
		return none, sqlstore.ErrTooLong
	}
	client := r.client
	resource := cmp.Or(r.resource, full.Resourcepart())
	if client == "" && resource != "" {
		client = "/" + addr.SpelledResource(resource)
	}
	if len(client) > 1024 || strings.ContainsFunc(client, unicode.IsControl) {
		return none, errors.New("client or resource is too long, or has a control character")
	}
	enabled, err := parseEnabled(r.enabled)
	if err != nil {
		return none, err
	}
	return push.Registration{
		Account: account,
		Key:     enable.Key,
		Options: enable.Options,
		Wishes:  enable.Wishes,
		Client:  client,
		Enabled: enabled,
	}, nil
}
