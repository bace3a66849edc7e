package ownapp

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
)

// This file answers the HTTP requests with which an app sends its tokens.

// Handler returns a handler for two requests of an app, at any path:
//
//   - PUT calls Register. Its body is the JSON of [Tokens], with at most 4,096
//     bytes.
//   - DELETE calls Unregister.
//
// The response has one of these statuses:
//
//   - 204: The change has been made.
//   - 400: The request is malformed, and the body of the response says why.
//   - 401: The credentials are wrong.
//   - 405: The request has another method.
//   - 503: The app must repeat its request. The cause is logged.
//
// The function authenticate returns the sender of a request. It returns empty
// strings and no error if the credentials are wrong. It returns an error only
// if it cannot tell, for example because a database is down. It cannot read the
// request's body. Calls can overlap.
//
// authenticate can be called twice for one PUT, so that the request cannot
// outlast a new password. For that, it must refuse an old password before the
// server calls Host.SignOut.
//
// Handler panics if authenticate is nil, or if d is not from Start.
func (d *Devices) Handler(
	authenticate func(*http.Request) (account, device string, err error),
) http.Handler {
	if !d.isStarted() || authenticate == nil {
		panic("ownapp: Handler needs the Devices from Start, and a function authenticate")
	}
	return &handler{devices: d, authenticate: authenticate}
}

type handler struct {
	devices      *Devices
	authenticate func(*http.Request) (account, device string, err error)
}

const maxTokenBody = 4096

var errUnknownUser = errors.New("the user or the device is unknown")

// ServeHTTP answers a request of the app.
func (h *handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.Method != http.MethodPut && r.Method != http.MethodDelete {
		w.Header().Set("Allow", "PUT, DELETE")
		http.Error(w, "the method must be PUT or DELETE", http.StatusMethodNotAllowed)
		return
	}
	// The body comes first, so that a slow one cannot outlast a new password.
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxTokenBody))
	if err != nil {
		http.Error(w, "the body is incomplete or too long", http.StatusBadRequest)
		return
	}
	user, err := h.sender(r)
	if err == nil {
		err = h.change(r, user, body)
	}
	switch {
	case err == nil:
		w.WriteHeader(http.StatusNoContent)
	case errors.Is(err, ErrInvalid):
		http.Error(w, err.Error(), http.StatusBadRequest)
	case errors.Is(err, errUnknownUser):
		http.Error(w, err.Error(), http.StatusUnauthorized)
	default:
		h.devices.publisher.log.Warn("ownapp: cannot change the tokens of a device",
			"account", user.account, "error", err)
		http.Error(w, "try again later", http.StatusServiceUnavailable)
	}
}

// sender returns the sender of r, or errUnknownUser for wrong credentials.
func (h *handler) sender(r *http.Request) (login, error) {
	account, device, err := h.authenticate(r)
	if err != nil {
		return login{}, fmt.Errorf("authenticate: %w", err)
	}
	if account == "" || device == "" {
		return login{}, errUnknownUser
	}
	return login{account, device}, nil
}

// change carries out a request of user.
func (h *handler) change(r *http.Request, user login, body []byte) error {
	if r.Method == http.MethodDelete {
		return h.devices.Unregister(r.Context(), user.account, user.device)
	}
	var t Tokens
	if err := json.Unmarshal(body, &t); err != nil {
		return fmt.Errorf("%w: the body must be a JSON object of strings", ErrInvalid)
	}
	confirm := func(ctx context.Context) error {
		_, err := h.sender(r.WithContext(ctx))
		return err
	}
	return h.devices.register(r.Context(), user, t, confirm)
}
