package main

import (
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
)

// This file contains the stand-ins for FCM and APNs. A real server needs none.

// standIns is an http.RoundTripper that answers for both vendors. It opens no
// connection.
type standIns struct {
	withoutAndroid atomic.Bool // if set, FCM says that the app was removed

	mu        sync.Mutex // guards exchanges
	exchanges []string   // each is a request with its answer
}

const unregistered = `{"error":{"status":"NOT_FOUND","details":[{"errorCode":"UNREGISTERED"}]}}`

// RoundTrip answers a request, and records it without its access token.
func (s *standIns) RoundTrip(r *http.Request) (*http.Response, error) {
	defer r.Body.Close()
	body, err := io.ReadAll(r.Body)
	if err != nil {
		return nil, err
	}
	status := http.StatusOK
	answer := ""
	if r.URL.Host == "fcm.invalid" && s.withoutAndroid.Load() {
		status = http.StatusNotFound
		answer = unregistered + "\n"
	}

	var text strings.Builder
	fmt.Fprintln(&text, r.Method, r.URL)
	for _, name := range slices.Sorted(maps.Keys(r.Header)) {
		if name != "Authorization" {
			fmt.Fprintf(&text, "%s: %s\n", strings.ToLower(name), r.Header.Get(name))
		}
	}
	fmt.Fprintf(&text, "%s\n=> %d\n%s", body, status, answer)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.exchanges = append(s.exchanges, text.String())
	return &http.Response{StatusCode: status, Body: io.NopCloser(strings.NewReader(answer))}, nil
}

// print writes the exchanges since its last call to w, ordered by URL.
func (s *standIns) print(w io.Writer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	slices.Sort(s.exchanges)
	for _, text := range s.exchanges {
		fmt.Fprintln(w, text)
	}
	s.exchanges = nil
}
