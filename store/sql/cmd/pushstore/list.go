package main

import (
	"encoding/json"
	"fmt"
	"io"
	"time"

	"github.com/xmpp-push/push"
)

// This file contains the formats of the command list.

// line is a registration in the output of list -json.
type line struct {
	Account   string    `json:"account"`
	Service   string    `json:"service"`
	Node      string    `json:"node"`
	Client    string    `json:"client,omitempty"`
	Enabled   time.Time `json:"enabled"`
	Succeeded time.Time `json:"succeeded,omitzero"`
	Errors    int       `json:"errors,omitempty"`
	Refusals  int       `json:"refusals,omitempty"`
	Disabled  time.Time `json:"disabled,omitzero"`
	Cause     string    `json:"cause,omitempty"`
}

func writeJSON(w io.Writer, r push.Registration) error {
	return json.NewEncoder(w).Encode(line{
		Account:   r.Account,
		Service:   r.Service,
		Node:      r.Node,
		Client:    r.Client,
		Enabled:   r.Enabled,
		Succeeded: r.Health.Succeeded,
		Errors:    r.Health.Errors,
		Refusals:  r.Health.Refusals,
		Disabled:  r.Health.Disabled,
		Cause:     r.Health.Cause,
	})
}

func writeText(w io.Writer, r push.Registration) error {
	h := r.Health
	state := "enabled"
	if !h.Disabled.IsZero() {
		state = "disabled " + day(h.Disabled) + " " + h.Cause
	}
	_, err := fmt.Fprintf(w, "%s\t%s\t%q\tenabled %s\tsucceeded %s\terrors %d+%d\t%s\n", r.Account,
		r.Service, r.Node, day(r.Enabled), day(h.Succeeded), h.Errors, h.Refusals, state)
	return err
}

func day(t time.Time) string {
	if t.IsZero() {
		return "never"
	}
	return t.Format(time.DateOnly)
}
