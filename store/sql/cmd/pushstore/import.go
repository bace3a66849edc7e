package main

import (
	"cmp"
	"context"
	_ "embed"
	"encoding/csv"
	"errors"
	"fmt"
	"html"
	"io"
	"maps"
	"os"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/addr"
	"github.com/xmpp-push/push/internal/setting"
	"github.com/xmpp-push/push/internal/textfile"
	"github.com/xmpp-push/push/store/sql"
)

// This file implements the command import. The module's README describes the
// format of its file.

var (
	//go:embed exporters/prosody.lua
	prosodyExporter string
	//go:embed exporters/ejabberd.escript
	ejabberdExporter string
)

const (
	maxImportBytes = 1 << 30
	maxLineErrors  = 20 // reading stops after this many errors
)

// device identifies a registration among those of all accounts.
type device struct {
	account string
	push.Key
}

// importFile prints what the registrations of a file change in s. If write is
// set, it then makes these changes.
func importFile(ctx context.Context, s *sqlstore.Store, file string, write bool, w io.Writer) error {
	f, err := os.Open(file)
	if err != nil {
		return err
	}
	defer f.Close()
	data, err := io.ReadAll(io.LimitReader(f, maxImportBytes+1))
	if err != nil || len(data) > maxImportBytes {
		return cmp.Or(err, fmt.Errorf("%s is larger than 1 GB; split it", file))
	}
	rs, err := readRegistrations(data)
	if err != nil {
		return fmt.Errorf("nothing was changed, because %s has errors:\n%w", file, err)
	}
	total, later := len(rs), 0
	for old, err := range s.All(ctx, sqlstore.Filter{}) {
		if err != nil {
			return err
		}
		if d := (device{old.Account, old.Key}); rs[d].Enabled.After(old.Enabled) {
			later++
		} else {
			delete(rs, d)
		}
	}
	fmt.Fprintf(w, "%s has %d registrations: %d to add, %d to replace older ones, %d already stored.\n",
		file, total, len(rs)-later, later, total-len(rs))
	if len(rs) == 0 || !write {
		fmt.Fprintln(w, "Nothing was changed."+map[bool]string{true: " To import, add -write."}[len(rs) > 0])
		return nil
	}
	list, now := slices.Collect(maps.Values(rs)), time.Now().Truncate(time.Millisecond)
	for i := range list {
		list[i].Enabled = cmp.Or(list[i].Enabled, now)
	}
	if err = s.Import(ctx, list); err == nil {
		fmt.Fprintln(w, len(list), "registrations written to the database\n"+announced)
	}
	return err
}

// row is a line of the file. Its fields are the columns.
type row struct{ Account, Service, Node, Client, Resource, Enabled, Options string }

// header matches a line with the column "account", and its separator.
var header = regexp.MustCompile(`(?im)^(?:[ "]*account[ "]*([,;\t])|.*([,;\t])[ "]*account[ "]*(?:[,;\t]|$))`)

// readRegistrations reads a file. The errors name the line. They do not quote
// values, which can be secret.
func readRegistrations(data []byte) (map[device]push.Registration, error) {
	// Old editors end a file with ^Z. Joined files contain byte-order marks.
	text := strings.NewReplacer("\r\n", "\n", "\r", "\n", "\n\ufeff", "\n", "\x1a", "").
		Replace(string(textfile.UTF8(data)))
	// Skip titles and the warnings of prosodyctl, but no registration.
	at := header.FindStringSubmatchIndex(text)
	if at == nil || regexp.MustCompile(`@.*[,;\t]|[,;\t].*@`).MatchString(text[:at[0]]) {
		return nil, errors.New("line 1: the file must begin with a header such as account,service,node,options")
	}
	skipped := strings.Count(text[:at[0]], "\n")
	in := csv.NewReader(strings.NewReader(strings.Repeat("\n", skipped) + text[at[0]:]))
	in.Comma, in.FieldsPerRecord = rune(text[max(at[2], at[4])]), -1
	in.TrimLeadingSpace = in.Comma != '\t'

	var r row
	var names []string
	var columns []reflect.Value // the fields of r, in the order of the header
	var errs []error
	rs := make(map[device]push.Registration)
	for len(errs) < maxLineErrors {
		cells, err := in.Read()
		if err == io.EOF {
			return rs, errors.Join(errs...)
		} else if err != nil {
			return nil, errors.Join(append(errs, err)...) // it names the line
		}
		line, _ := in.FieldPos(0)
		for i := range cells {
			cells[i] = strings.TrimSpace(cells[i])
		}
		for len(cells) > len(names) && cells[len(cells)-1] == "" {
			cells = cells[:len(cells)-1]
		}
		switch {
		case names == nil:
			names = cells
			if columns, err = r.columns(names); err != nil {
				return nil, fmt.Errorf("line %d: %w", line, err)
			}
		case strings.Join(cells, "") == "" || slices.Equal(cells, names):
		case len(cells) != len(names):
			err = fmt.Errorf("it has %d columns, but the header has %d", len(cells), len(names))
		case !utf8.ValidString(strings.Join(cells, " ")):
			err = errors.New("it is not UTF-8; save the file as UTF-8")
		default:
			for i, column := range columns {
				column.SetString(cells[i])
			}
			var reg push.Registration
			reg, err = r.registration()
			d := device{reg.Account, reg.Key}
			if old, ok := rs[d]; err == nil && (!ok || reg.Enabled.After(old.Enabled)) {
				rs[d] = reg
			} else if err == nil && reg.Enabled.Equal(old.Enabled) && !reflect.DeepEqual(reg, old) {
				err = errors.New("an earlier line has the same registration with other values")
			}
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("line %d: %w", line, err))
		}
	}
	return nil, errors.Join(append(errs, errors.New("further lines were not read"))...)
}

// columns returns the fields of r that a header names.
func (r *row) columns(header []string) (columns []reflect.Value, err error) {
	seen := make(map[string]bool)
	for i, name := range header {
		name, f, err := setting.Find(r, name)
		if err != nil || seen[name] {
			return nil, fmt.Errorf("column %d is repeated, or is none of account, service, node, "+
				"client, resource, enabled and options", i+1)
		}
		seen[name], columns = true, append(columns, f)
	}
	if !seen["Service"] || !seen["Node"] {
		return nil, errors.New("the header needs the columns account, service and node")
	}
	return columns, nil
}

// rounded matches a long number after a spreadsheet has dropped its digits.
var rounded = regexp.MustCompile(`^\d[.,]\d+E\+\d+$`)

// registration checks r in the same way as a client's request.
func (r *row) registration() (reg push.Registration, err error) {
	account, err := address(r.Account, false)
	if reg.Account = addr.Bare(account); err != nil || !strings.Contains(reg.Account, "@") {
		return reg, errors.New("account is not a JID such as juliet@example.com")
	}
	q, err := push.ParseRequest(push.SessionID{Account: reg.Account}, fmt.Appendf(nil,
		`<iq type="set" id="i"><enable xmlns="%s" jid="%s" node="%s">%s</enable></iq>`,
		push.NS, html.EscapeString(r.Service), html.EscapeString(r.Node), r.Options))
	if err != nil {
		return reg, errors.New("options is not well-formed XML, or a value has a control character")
	} else if q.Refusal != nil {
		return reg, fmt.Errorf("service, node or options is wrong: %s", q.Refusal.Text["en"])
	}
	ev := q.Event.(push.PushEnable)
	reg.Key, reg.Options, reg.Wishes, reg.Client = ev.Key, ev.Options, ev.Wishes, r.Client
	if resource := cmp.Or(r.Resource, addr.Resource(account)); r.Client == "" && resource != "" {
		reg.Client = "/" + addr.SpelledResource(resource)
	}
	reg.Enabled, _ = time.Parse(time.RFC3339, r.Enabled)
	if seconds, err := strconv.ParseUint(r.Enabled, 10, 32); err == nil {
		reg.Enabled = time.Unix(int64(seconds), 0)
	}
	reg.Enabled = reg.Enabled.UTC()
	switch {
	case r.Options != "" && ev.Options == nil && ev.Wishes == nil && !strings.Contains(r.Options, "jabber:x:data"):
		err = errors.New("options is not a form such as <x xmlns='jabber:x:data'>")
	case r.Enabled != "" && (reg.Enabled.Year() < 2000 || time.Until(reg.Enabled) > 24*time.Hour):
		err = errors.New("enabled is not a past time such as 1767225600 or 2026-01-01T00:00:00Z")
	case rounded.MatchString(r.Node):
		err = errors.New("node is a number that a spreadsheet has rounded; export the file again")
	case len(reg.Client) > 1024 || strings.ContainsFunc(reg.Client, unicode.IsControl):
		err = errors.New("client or resource is too long, or has a control character")
	case len(reg.Account)+len(reg.Service)+len(reg.Node) > sqlstore.MaxKey:
		err = sqlstore.ErrTooLong
	}
	return reg, err
}
