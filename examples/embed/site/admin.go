package site

import (
	"crypto/rand"
	"crypto/subtle"
	"fmt"
	"log"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"time"
)

// An Admin is the login of the server's operator. Its name is "admin".
type Admin struct {
	password []byte
	file     string // contains the password
}

// NewAdmin returns an Admin with a new password, which it writes to a file in
// the folder dir.
func NewAdmin(dir string) (*Admin, error) {
	a := &Admin{password: []byte(rand.Text()), file: filepath.Join(dir, "admin-password")}
	if err := os.WriteFile(a.file, fmt.Appendln(nil, string(a.password)), 0o600); err != nil {
		return nil, err
	}
	return a, nil
}

// Authorize reports whether r has the operator's name and password.
func (a *Admin) Authorize(r *http.Request) (name string, ok bool) {
	name, password, _ := r.BasicAuth()
	return name, name == "admin" && subtle.ConstantTimeCompare([]byte(password), a.password) == 1
}

// Serve serves pages to the operator, in the background. It listens only on
// this machine, because it has no TLS. A port of zero chooses a free one.
func (a *Admin) Serve(port int, pages http.Handler) error {
	listener, err := net.Listen("tcp", fmt.Sprint("127.0.0.1:", port))
	if err != nil {
		return err
	}
	log.Printf("the inspector is at http://%v/; log in as admin, with the password in %s",
		listener.Addr(), a.file)
	guarded := func(w http.ResponseWriter, r *http.Request) {
		if _, ok := a.Authorize(r); !ok {
			// A browser asks for a password only after this challenge.
			w.Header().Set("WWW-Authenticate", `Basic realm="admin", charset="UTF-8"`)
			http.Error(w, "Log in to see these pages.", http.StatusUnauthorized)
			return
		}
		pages.ServeHTTP(w, r)
	}
	server := &http.Server{Handler: http.HandlerFunc(guarded), ReadHeaderTimeout: time.Minute}
	go func() { log.Print(server.Serve(listener)) }()
	return nil
}
