package main

import (
	"crypto/rand"
	"crypto/subtle"
	"errors"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"

	"github.com/xmpp-push/push/internal/system/textfile"
)

// This file guards the inspector of a public server. Its pages show whole
// tokens and can switch devices off, and each user of the machine can reach
// their port.

// isPublic reports whether the server can have real users: it has a certificate
// of the operator, or it is no demo and accepts clients from other machines.
func (o *options) isPublic(clients net.Addr) bool {
	isLocal := clients.(*net.TCPAddr).IP.IsLoopback()
	return o.certificate != "" || !o.demo && !isLocal
}

// An admin is the login of the server's operator. Its name is "admin".
type admin struct {
	password string
	file     string // contains the password
	tempDir  string // the folder of file, if the server has no data folder
}

// openAdmin returns the login whose password is in the folder dir. It creates a
// password if there is none. If dir is empty, the password lasts until close.
func openAdmin(dir string) (*admin, error) {
	a := new(admin)
	if dir == "" {
		var err error
		if dir, err = os.MkdirTemp("", "server-"); err != nil {
			return nil, err
		}
		a.tempDir = dir
	}
	a.file = filepath.Join(dir, "admin-password")
	text, err := textfile.Read(a.file)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, err
	}
	a.password = strings.TrimSpace(string(textfile.UTF8(text)))
	if a.password != "" {
		return a, nil
	}
	a.password = rand.Text()
	if err := os.WriteFile(a.file, []byte(a.password+"\n"), 0o600); err != nil {
		a.close()
		return nil, err
	}
	return a, nil
}

// close removes a password that is not in the data folder.
func (a *admin) close() {
	if a.tempDir != "" {
		os.RemoveAll(a.tempDir)
	}
}

// guard returns a handler that passes only the operator's requests to pages.
func (a *admin) guard(pages http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		name, password, _ := r.BasicAuth()
		isRight := subtle.ConstantTimeCompare([]byte(password), []byte(a.password)) == 1
		if name != "admin" || !isRight {
			// A browser asks for a password only after this challenge.
			w.Header().Set("WWW-Authenticate", `Basic realm="admin", charset="UTF-8"`)
			http.Error(w, "Log in as admin, with the password in the file admin-password.",
				http.StatusUnauthorized)
			return
		}
		pages.ServeHTTP(w, r)
	})
}
