package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/xmpp-push/push/pushhttp"
)

// explainQuery implements the flag -why. It explains what happened to a
// message. It also accepts everything else that can be looked up in the pages:
// an account and a time, a sender, a connection, a device's node, or a push
// service.
func explainQuery(src io.Reader, o options, stdout, stderr io.Writer) (status int, err error) {
	w, err := readAll(src, o.policy, stderr)
	if err != nil {
		return 2, err
	}
	if all := w.history.Explain(o.why); len(all) > 0 {
		return printExplanations(all, o, stdout, stderr), nil
	}
	pages, err := w.pages()
	if err != nil {
		return 2, err
	}
	zone := o.zone.String()
	at := "find?" + url.Values{"q": {o.why}, "tz": {zone}}.Encode()
	var p lookupPage
	for range 3 { // the look-up redirects to a page, which can redirect to the correct spelling
		code, to := p.get(pages, at)
		if code != http.StatusSeeOther {
			break
		}
		at = to
	}
	if u, err := url.Parse(at); err == nil && u.Path == "story" { // the page of one message
		all := w.history.Explain(u.Query().Get("stanza"))
		return printExplanations(all, o, stdout, stderr), nil
	}
	if p.Error != "" {
		warnf(stderr, "%s", printable(strings.TrimSpace(p.Error+" "+p.NotKept)))
		for _, n := range p.Near {
			fmt.Fprintf(stderr, "  perhaps %s\n", printable(n.Text))
		}
		return 1, nil
	}
	p.print(o.zone, stdout)
	return 0, nil
}

// printExplanations prints what happened to a message. It returns the exit
// status.
func printExplanations(all []pushhttp.Explanation, o options, stdout, stderr io.Writer) int {
	if o.user != "" {
		all = slices.DeleteFunc(all, func(e pushhttp.Explanation) bool {
			return e.Account != o.user
		})
	}
	if len(all) == 0 {
		warnf(stderr, "nothing is known of %s", printable(strings.TrimSpace(o.why+" "+o.user)))
		return 1
	}
	for _, e := range all {
		printHeading(stdout, e.At.In(o.zone), e.Kind, e.Account, e.From)
		for _, a := range e.Answers {
			fmt.Fprintf(stdout, "  %s: %s", a.Mark.Label(), printable(a.Text))
			if a.Next != "" {
				fmt.Fprintf(stdout, "\n      %s", a.Next)
			}
			if a.Service != "" {
				fmt.Fprintf(stdout, "\n      (%s)", key(a.Service, a.Node))
			}
			fmt.Fprintln(stdout)
		}
	}
	return 0
}

func printHeading(w io.Writer, at time.Time, kind, account, from string) {
	fmt.Fprintf(w, "%s  %s of %s", at.Format("2006-01-02 15:04:05 MST"), kind, printable(account))
	if from != "" {
		fmt.Fprintf(w, " from %s", printable(from))
	}
	fmt.Fprintln(w)
}

// lookupPage contains the fields of all pages to which a look-up can lead.
type lookupPage struct {
	Error, Summary, JID, Title string
	NotKept                    string `json:"not_kept"`
	Near                       []struct{ Text string }
	Messages                   []struct {
		At         time.Time
		Kind, From string
		Devices    []struct{ Name, Mark, Text string }
	}
	Steps []struct {
		At   time.Time
		What string
	}
	Accounts []struct{ JID, Trouble string }
	Errors   []struct{ Condition, Means string }
	Waiting  []struct {
		JID, Device string
		Since       time.Time
	}
}

// get calls the handler of a page and stores the page in f. It returns the
// status code, and the target if the page is a redirect.
func (f *lookupPage) get(pages http.Handler, path string) (code int, to string) {
	r, err := http.NewRequest(http.MethodGet, "http://localhost/"+path, nil)
	if err != nil {
		return http.StatusNotFound, ""
	}
	r.RemoteAddr = "127.0.0.1:1"
	r.Header.Set("Accept", "application/json")
	w := answer{header: make(http.Header), code: http.StatusOK}
	pages.ServeHTTP(&w, r)
	*f = lookupPage{}
	_ = json.Unmarshal(w.body.Bytes(), f) // a redirect has no body
	return w.code, w.header.Get("Location")
}

// answer is an http.ResponseWriter that stores the response.
type answer struct {
	header http.Header
	code   int
	body   bytes.Buffer
}

func (a *answer) Header() http.Header         { return a.header }
func (a *answer) Write(p []byte) (int, error) { return a.body.Write(p) }
func (a *answer) WriteHeader(code int)        { a.code = code }

func (f *lookupPage) print(zone *time.Location, w io.Writer) {
	for _, text := range []string{f.Summary, f.NotKept} {
		if text != "" {
			fmt.Fprintln(w, printable(strings.TrimSpace(text)))
		}
	}
	for _, m := range f.Messages {
		printHeading(w, m.At.In(zone), m.Kind, f.JID, m.From)
		for _, d := range m.Devices {
			fmt.Fprintf(w, "  %s: %s\n", pushhttp.Mark(d.Mark).Label(), printable(d.Text))
		}
	}
	for _, s := range f.Steps {
		fmt.Fprintf(w, "%s  %s\n", s.At.In(zone).Format("2006-01-02 15:04:05 MST"), s.What)
	}
	for _, e := range f.Errors {
		fmt.Fprintf(w, "  %s: %s\n", printable(e.Condition), e.Means)
	}
	for _, a := range f.Waiting {
		fmt.Fprintf(
			w, "  %s waits with %s since %s\n", printable(a.JID), printable(a.Device),
			a.Since.In(zone).Format("15:04:05"),
		)
	}
	for _, a := range f.Accounts {
		fmt.Fprintf(w, "  %s  %s\n", printable(a.JID), printable(a.Trouble))
	}
}
