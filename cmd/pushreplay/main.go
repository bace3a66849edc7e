// Command pushreplay replays traces of an XMPP server. It explains for every
// event which devices are notified and when. For each device it prints the
// reason why it is notified or not.
//
//	pushreplay [flags] [TRACE…]
//
// Without a file, pushreplay reads standard input. Several files are read as
// one recording, in the order of their times. They can be compressed with gzip
// or in a zip archive, copied from a message, or saved as UTF-16 or as a JSON
// array. An incomplete last line is skipped. Missing lines are reported.
//
// With -why, pushreplay explains for each device what happened to a message.
// Instead of the message's ID, an account and a time can be given. With -serve,
// it serves the pages of package pushhttp for the recording. With -policy, it
// prints what another policy would have changed:
//
//	pushreplay -why "juliet@example.com 14:02" TRACE…
//	pushreplay -serve localhost:8080 TRACE…
//	pushreplay -policy MinInterval=30s TRACE…
//
// A recording contains the decisions of the server. If this version decides
// differently, pushreplay reports the difference and exits with status 1. If
// pushreplay cannot read a line, it prints all decisions before that line and
// exits with status 2.
package main

import (
	"bufio"
	"cmp"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/addr"
	"github.com/xmpp-push/push/trace"
)

func main() {
	os.Exit(run(os.Args[1:], os.Stdin, os.Stdout, os.Stderr))
}

// options contains the values of the flags.
type options struct {
	format, color, user, device, why, serve string
	since, until                            moment
	zone                                    *time.Location
	summary, trouble                        bool
	policy                                  settings
}

// mode returns the flag that determines the kind of output, and all flags that
// have an effect on this output. For the usual output, mode returns "", and all
// flags have an effect.
func (o *options) mode() (mode string, used []string) {
	switch {
	case o.serve != "":
		return "serve", []string{"serve", "policy"}
	case o.why != "":
		return "why", []string{"why", "policy", "user", "zone"}
	case len(o.policy) > 0:
		return "policy", []string{"policy", "user", "zone"}
	case o.format == "json":
		return "format json", []string{"format", "user", "device", "trouble", "since", "until", "zone"}
	}
	return "", nil
}

func run(args []string, stdin io.Reader, stdout, stderr io.Writer) int {
	o := options{zone: time.UTC}
	fs := flag.NewFlagSet("pushreplay", flag.ContinueOnError)
	fs.SetOutput(stderr)
	fs.StringVar(&o.format, "format", "text", "output `format`: text, or json with one object a line")
	fs.StringVar(&o.color, "color", "auto", "`when` to use colour: auto, always or never")
	fs.StringVar(&o.user, "user", "", "show only this account's events (a bare `JID`)")
	fs.StringVar(
		&o.device, "device", "",
		"show only lines about this device: a `NODE`, a push service, or SERVICE/NODE",
	)
	fs.BoolVar(
		&o.trouble, "trouble", false,
		"show only problems: errors, dropped notifications, accounts without a device, and differences",
	)
	fs.Func(
		"since",
		"show only events from this `time` on: a duration after the first line (90s), milliseconds as in the trace, 14:02, or RFC 3339",
		o.since.set,
	)
	fs.Func("until", "show only events before this `time`, in the same format as -since", o.until.set)
	zone := fs.String(
		"zone", "UTC", "time `zone` for input and output: Local, or a name such as Europe/Berlin",
	)
	fs.StringVar(
		&o.why, "why", "",
		"explain what happened to the message with this `STANZA` ID, or to anything else that the inspector can look up: \"juliet@example.com 14:02\", a sender, a connection, a device's node, a push service, a time",
	)
	fs.StringVar(
		&o.serve, "serve", "",
		"serve the inspector's pages for the trace at this local `ADDRESS`, such as localhost:8080",
	)
	fs.Func(
		"policy",
		"show what another policy would have changed: a `SETTING` such as MinInterval=30s or skip-plain=yes; can be repeated",
		o.policy.set,
	)
	fs.BoolVar(&o.summary, "summary", false, "show only the summary")
	fs.Usage = func() {
		fmt.Fprint(
			stderr,
			"usage: pushreplay [flags] [TRACE…]\n\nReplays traces of an XMPP server and explains who is notified, when, and why.\n\n",
		)
		fs.PrintDefaults()
	}
	if err := fs.Parse(args); err != nil {
		if errors.Is(err, flag.ErrHelp) {
			return 0
		}
		return 2
	}
	if o.format != "text" && o.format != "json" {
		fmt.Fprintf(stderr, "pushreplay: -format %q: it can be text or json\n", o.format)
		return 2
	}
	z, err := time.LoadLocation(*zone)
	if err != nil {
		fmt.Fprintf(stderr, "pushreplay: -zone %q: no such time zone\n", *zone)
		return 2
	}
	o.zone = z
	user, err := addr.Parse(o.user)
	if err != nil {
		fmt.Fprintf(stderr, "pushreplay: -user: %v\n", err)
		return 2
	}
	o.user = addr.Bare(user)
	if !slices.Contains([]string{"auto", "always", "never"}, o.color) {
		fmt.Fprintf(stderr, "pushreplay: -color %q has no effect: it can be auto, always or never\n", o.color)
	}
	mode, used := o.mode()
	fs.Visit(func(f *flag.Flag) {
		if mode != "" && !slices.Contains(used, f.Name) {
			fmt.Fprintf(stderr, "pushreplay: -%s has no effect with -%s\n", f.Name, mode)
		}
	})
	src, name, err := openAll(fs.Args(), stdin)
	if err != nil {
		fmt.Fprintln(stderr, "pushreplay:", err)
		return 2
	}
	defer src.Close()
	status := 0
	switch {
	case o.serve != "":
		err = serve(src, o, stderr)
	case o.why != "":
		status, err = explainQuery(src, o, stdout, stderr)
	case len(o.policy) > 0:
		err = comparePolicies(src, o, stdout, stderr)
	default:
		status, err = replay(src, stdout, stderr, o)
	}
	if err != nil {
		fmt.Fprintf(stderr, "pushreplay: %s: %v\n", printable(name), err)
		return 2
	}
	return status
}

// input reads several files as one trace.
type input struct {
	io.Reader
	files []*os.File
}

func (src *input) Close() {
	for _, f := range src.files {
		f.Close()
	}
}

// openAll opens the files and sorts them by the times of their first lines.
func openAll(names []string, stdin io.Reader) (src *input, name string, err error) {
	if len(names) == 0 || len(names) == 1 && names[0] == "-" {
		return &input{Reader: stdin}, "-", nil
	}
	src = &input{}
	first := make(map[*os.File]int64)
	for _, n := range names {
		f, err := os.Open(n)
		if err != nil {
			src.Close()
			if strings.HasPrefix(n, "-") {
				err = fmt.Errorf("%w; write flags before the names of files", err)
			}
			return nil, "", err
		}
		src.files = append(src.files, f)
		if len(names) > 1 {
			first[f] = trace.FirstTime(f)
			if _, err := f.Seek(0, io.SeekStart); err != nil {
				src.Close()
				return nil, "", fmt.Errorf(
					"%s: several files have to be files, not pipes: %w", printable(n), err,
				)
			}
		}
	}
	slices.SortStableFunc(src.files, func(a, b *os.File) int { return cmp.Compare(first[a], first[b]) })
	rs := make([]io.Reader, len(src.files))
	for i, f := range src.files {
		rs[i] = f
	}
	src.Reader = trace.Join(rs...)
	return src, strings.Join(names, " "), nil
}

// moment is a time given by a flag. The user can write it as a time of the
// trace, a time of day, or a duration after the first line.
type moment struct {
	isSet       bool   // the flag was used
	text        string // value of the flag
	ms          int64
	relative    bool          // ms is a duration after the first line
	timeOfDay   time.Duration // time since midnight, if isTimeOfDay is set
	isTimeOfDay bool
}

func (m *moment) set(s string) error {
	*m = moment{isSet: true, text: s}
	var err error
	if m.ms, err = strconv.ParseInt(s, 10, 64); err == nil {
		return nil
	}
	if d, err := time.ParseDuration(s); err == nil {
		m.ms, m.relative = d.Milliseconds(), true
		return nil
	}
	if t, err := time.Parse(time.RFC3339, s); err == nil {
		m.ms = t.UnixMilli()
		return nil
	}
	for _, layout := range []string{"15:04", "15:04:05", "15:04:05.000"} {
		if t, err := time.Parse(layout, s); err == nil {
			m.timeOfDay, m.isTimeOfDay = t.Sub(t.Truncate(24*time.Hour)), true
			return nil
		}
	}
	return errors.New(
		"neither a duration such as 90s, nor milliseconds, nor a time such as 14:02 or 2026-11-22T10:13:00Z",
	)
}

// resolve sets m.ms to a time of the trace. first is the time of the trace's
// first line.
func (m *moment) resolve(first int64, zone *time.Location) {
	switch {
	case m.relative:
		m.ms += first
	case m.isTimeOfDay:
		day := time.UnixMilli(first).In(zone)
		at := time.Date(day.Year(), day.Month(), day.Day(), 0, 0, 0, 0, zone).Add(m.timeOfDay)
		if at.Before(day.Truncate(time.Minute)) { // the trace continues past midnight
			at = at.AddDate(0, 0, 1)
		}
		m.ms = at.UnixMilli()
	}
	m.relative, m.isTimeOfDay = false, false
}

func replay(src io.Reader, stdout, stderr io.Writer, o options) (status int, err error) {
	out := bufio.NewWriter(stdout)
	defer out.Flush()

	var view view
	if o.format == "json" {
		view = newJSONView(out)
	} else {
		view = newTextView(out, wantColor(o.color, stdout), o.summary, o.zone)
	}
	show := &filter{options: &o}
	var pending *trace.Record // not yet shown, in case all of its lines are filtered out
	r := trace.NewReplay(func(l *trace.Line) {
		if show.wantLine(l) {
			if pending != nil {
				view.record(pending)
				pending = nil
			}
			view.line(l)
		}
	})
	read := trace.NewReader(src)
	err = eachRecord(read, func(rec *trace.Record) error {
		show.startRecord(rec)
		if rec.Config == nil {
			r.Advance(rec.Time())
		}
		pending = nil
		if rec.Config != nil || (show.inRange(rec.At) &&
			(o.user == "" || rec.Event == nil || rec.Event.Subject().Account == o.user)) {
			if pending = rec; o.device == "" && !o.trouble {
				view.record(rec)
				pending = nil
			}
		}
		return r.Step(rec)
	})
	r.Finish()
	if err != nil && read.Empty() {
		return 2, err // not a recording
	}
	middle, cut := read.Missing()
	view.end(middle + cut)
	reportMissing(read, stderr)
	reportIncomparable(r, stderr)
	if o.since.isSet && o.until.isSet && o.until.ms <= o.since.ms {
		fmt.Fprintln(stderr, "pushreplay: -until is not after -since, so no event is shown")
	}
	return min(r.Differences(), 1), err
}

// eachRecord calls step with each line of a trace, until the trace ends or an
// error occurs.
func eachRecord(read *trace.Reader, step func(*trace.Record) error) error {
	for {
		rec, err := read.Next()
		if errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		if err := step(rec); err != nil {
			return &trace.Error{Line: rec.Line, Err: err}
		}
	}
}

// reportMissing reports missing and skipped lines of a trace.
func reportMissing(read *trace.Reader, stderr io.Writer) {
	say := func(format string, args ...any) { fmt.Fprintf(stderr, "pushreplay: "+format+"\n", args...) }
	if n := read.Torn(); n > 0 {
		say(
			"%s in the middle and %s left out", plural(n, "line")+verb(n, " ends", " end"),
			verb(n, "was", "were"),
		)
	}
	middle, end := read.Missing()
	if end > 0 {
		say(
			"the recording is cut short: %s %s missing at its end", plural(end, "line"),
			verb(end, "is", "are"),
		)
	}
	if middle > 0 {
		say(
			"%s %s missing in the middle of the recording, or at its beginning",
			plural(middle, "line"), verb(middle, "is", "are"),
		)
	}
	if read.Empty() {
		say("there is nothing in it")
	}
}

// reportIncomparable reports the number of accounts whose decisions could not
// be compared with the recording.
func reportIncomparable(r *trace.Replay, stderr io.Writer) {
	if n := r.Incomparable(); n > 0 {
		fmt.Fprintf(
			stderr,
			"pushreplay: %s %s not compared with what was recorded: something waited for %s when the recording began\n",
			plural(n, "account"), verb(n, "is", "are"), verb(n, "it", "them"),
		)
	}
}

func verb(n int, one, more string) string {
	if n == 1 {
		return one
	}
	return more
}

// filter selects the lines to show.
type filter struct {
	*options
	started bool // the first event was read
	// ownMessage is set if the current event is about an archived message whose
	// sender is the account. Nobody needs to be notified of such a message.
	ownMessage bool
}

// startRecord must be called with each record, before wantLine is called with
// the lines of the record.
func (f *filter) startRecord(rec *trace.Record) {
	if rec.Config == nil && !f.started {
		f.started = true
		f.since.resolve(rec.At, f.zone)
		f.until.resolve(rec.At, f.zone)
	}
	if e, ok := rec.Event.(push.ArchiveAdded); ok {
		to, _, _ := strings.Cut(cmp.Or(e.Stanza.To, e.Stanza.From), "/")
		f.ownMessage = to != "" && to != e.Account
	} else if rec.Event != nil {
		f.ownMessage = false
	}
}

// inRange reports whether a time of the trace is between -since and -until.
func (f *filter) inRange(ms int64) bool {
	return (!f.since.isSet || ms >= f.since.ms) && (!f.until.isSet || ms < f.until.ms)
}

// wantLine reports whether to show a line.
func (f *filter) wantLine(l *trace.Line) bool {
	if !f.inRange(l.At) || f.user != "" && l.User != f.user {
		return false
	}
	if d := f.device; d != "" && (l.Node == nil || *l.Node != d && l.Service != d && l.Service+"/"+
		*l.Node != d) {
		return false
	}
	return !f.trouble ||
		isProblem(l) && !(f.ownMessage && l.Kind == "decision" && l.Reason == push.ReasonNoRegistration.String())
}

// isProblem reports whether a line describes a problem.
func isProblem(l *trace.Line) bool {
	switch l.Kind {
	case "difference", "reply":
		return true
	case "drop":
		return l.Reason != push.ReasonResumed.String() && l.Reason != push.ReasonAcknowledged.String()
	case "registration":
		return l.Change == push.ChangeDisabled.String() || l.Reason == push.ReasonLimit.String()
	case "decision":
		switch l.Reason {
		case push.ReasonNoRegistration.String(), push.ReasonDisabled.String(), push.ReasonStore.String():
			return true
		}
	}
	return false
}

// view is an output format.
type view interface {
	// record is called with each record of the trace, before its results.
	record(rec *trace.Record)
	// line is called with each result of the replay.
	line(l *trace.Line)
	// end is called once, with the number of missing lines.
	end(missing int)
}

type jsonView struct{ enc *json.Encoder }

func newJSONView(w io.Writer) jsonView {
	enc := json.NewEncoder(w)
	enc.SetEscapeHTML(false)
	return jsonView{enc}
}

func (v jsonView) record(*trace.Record) {}
func (v jsonView) line(l *trace.Line)   { _ = v.enc.Encode(l) }
func (v jsonView) end(int)              {}
