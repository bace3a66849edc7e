package main

import (
	"bytes"
	"crypto/sha256"
	"crypto/tls"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"regexp"
	"strconv"
	"time"

	"golang.org/x/net/idna"

	"github.com/xmpp-push/push/internal/wire/element"
)

// This file implements HTTP File Upload (XEP-0363). A client asks the server
// for a slot, puts a file there, and sends the file's address in a message.
// Everybody who knows that address can read the file.

const (
	nsUpload = "urn:xmpp:http:upload:0"
	// maxFile limits the size of a file, in bytes.
	maxFile = 10 << 20
	// minFileBytes is the size that a smaller file counts as. It limits an
	// account to 1,600 files on a disk.
	minFileBytes = 64 << 10
	// maxTransfers limits an account's files that are in memory for HTTP
	// requests. Further requests for its files wait.
	maxTransfers = 2
	// transferTimeout limits the age of a slot at the start of an upload, and
	// the time for an HTTP request.
	transferTimeout = 5 * time.Minute
)

// harmless matches the media types that a browser shows without running code.
var harmless = regexp.MustCompile(`^(image/(png|jpeg|gif|webp)$|audio/|video/|text/plain;)`)

// pathSyntax matches the parts of a file's name that would change the path of
// its URL. Clients and proxies resolve them even if they are escaped.
var pathSyntax = regexp.MustCompile(`[/\\]|^\.\.?$`)

// fileID returns the ID under which a file can be read. The secret allows
// writing the file, and cannot be derived from the ID.
func fileID(secret string) string { return fmt.Sprintf("%.16x", sha256.Sum256([]byte(secret))) }

// ListenUploads enables uploads, and serves them at addr with HTTPS. It must be
// called after UseTLS and before clients can connect. Clients reach the service
// at the server's domain, because the certificate has that name.
func (s *Server) ListenUploads(addr string) error {
	l, err := tls.Listen("tcp", addr, s.tls)
	if err != nil {
		return err
	}
	host, _ := idna.ToASCII(s.domain)
	s.uploads = fmt.Sprintf("https://%s:%d/", host, l.Addr().(*net.TCPAddr).Port)
	mux := http.NewServeMux()
	mux.Handle("PUT /{key}/{name}", s.limitTransfers(s.putFile))
	mux.Handle("GET /{key}/{name}", s.limitTransfers(s.getFile))
	mux.Handle("OPTIONS /{key}/{name}", s.limitTransfers(preflight))
	h := &http.Server{
		Handler:           mux,
		ErrorLog:          slog.NewLogLogger(s.log.Handler(), slog.LevelDebug),
		ReadHeaderTimeout: 10 * time.Second,
		ReadTimeout:       transferTimeout,
		WriteTimeout:      transferTimeout,
	}
	s.serveListener(l, func() {
		h.Serve(l)
		h.Close()
	})
	return nil
}

// limitTransfers returns a handler that calls serve as soon as the file's
// account has fewer than maxTransfers requests.
func (s *Server) limitTransfers(serve http.HandlerFunc) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Access-Control-Allow-Origin", "*") // the URL is the only credential
		key := r.PathValue("key")
		var owner string
		err := s.db.ReadValue(&owner,
			"SELECT account FROM upload WHERE id IN (?, ?)", key, fileID(key))
		if err != nil {
			http.Error(w, "the database fails", http.StatusServiceUnavailable)
			return
		}
		if a := s.account(owner); a != nil {
			select {
			case a.transfers <- struct{}{}:
				defer func() { <-a.transfers }()
			case <-r.Context().Done():
				return
			}
		}
		serve(w, r)
	}
}

// preflight lets clients in browsers transfer files (XEP-0363, "Implementation
// Notes").
func preflight(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Access-Control-Allow-Methods", "GET, HEAD, PUT")
	w.Header().Set("Access-Control-Allow-Headers", "*")
}

// slotIQ answers a client that requests a slot (XEP-0363 §4, §6).
func (a *account) slotIQ(iq *element.Element) *element.Element {
	size, err := strconv.ParseInt(iq.First().Get("size"), 10, 64)
	name := iq.First().Get("filename")
	if err != nil || size < 0 || name == "" || len(name) > maxName {
		text := fmt.Sprintf("A file needs a size in bytes, and a name of 1 to %d bytes.", maxName)
		return element.Error(iq, "modify", "bad-request", element.ErrorText(text))
	}
	if size > maxFile {
		limit := element.New(nsUpload, "max-file-size").Add(decimal(maxFile))
		tooLarge := element.New(nsUpload, "file-too-large").Add(limit)
		return element.Error(iq, "modify", "not-acceptable", tooLarge)
	}
	secret := newID()
	a.srv.db.Do("INSERT INTO upload VALUES (NULL, ?, ?, ?, ?, NULL)",
		fileID(secret), a.jid, size, time.Now().Unix())
	_ = a.srv.trimFiles(a.jid) // if the database is closed, no reply is sent
	path := "/" + url.PathEscape(pathSyntax.ReplaceAllString(name, "_"))
	return element.Result(iq, element.New(nsUpload, "slot").Add(
		element.New(nsUpload, "put", "url", a.srv.uploads+secret+path),
		element.New(nsUpload, "get", "url", a.srv.uploads+fileID(secret)+path),
	))
}

// fileQuota returns the total size of the files that an account can have.
func (s *Server) fileQuota() int {
	if s.db.Durable {
		return 10 * maxFile
	}
	return 2 * maxFile
}

// trimFiles removes an account's oldest files and slots beyond fileQuota.
// Slots are counted separately, so that failed uploads remove no files.
// trimFiles waits for the commit, so that one client cannot queue many of these
// costly writes.
func (s *Server) trimFiles(account string) error {
	s.db.Do(`DELETE FROM upload WHERE n IN (SELECT n FROM (
		SELECT n,
			sum(max(size, ?)) OVER (PARTITION BY length(data) IS NULL ORDER BY n DESC) AS total
		FROM upload WHERE account = ?) WHERE total > ?)`, minFileBytes, account, s.fileQuota())
	return s.db.Settle()
}

// putFile stores the file of a slot (XEP-0363 §7). A slot can be used once.
func (s *Server) putFile(w http.ResponseWriter, r *http.Request) {
	id := fileID(r.PathValue("key"))
	var account string
	err := s.db.ReadValue(&account,
		"SELECT account FROM upload WHERE id = ? AND size = ? AND at > ? AND data IS NULL",
		id, r.ContentLength, time.Now().Add(-transferTimeout).Unix())
	if err != nil || account == "" {
		http.Error(w, "no open slot for a file of this size", http.StatusForbidden)
		return
	}
	data := make([]byte, r.ContentLength)
	if _, err := io.ReadFull(r.Body, data); err != nil {
		http.Error(w, "the file was not stored", http.StatusServiceUnavailable)
		return
	}
	s.db.Do("UPDATE upload SET data = coalesce(?, x'') WHERE id = ? AND data IS NULL", data, id)
	if err := s.trimFiles(account); err != nil {
		http.Error(w, "the file was not stored", http.StatusServiceUnavailable)
		return
	}
	// Newer slots or another request can have taken the slot meanwhile.
	var stored bool
	err = s.db.ReadValue(&stored,
		"SELECT 1 FROM upload WHERE id = ? AND data = coalesce(?, x'')", id, data)
	if err != nil || !stored {
		http.Error(w, "the file was not stored", http.StatusForbidden)
		return
	}
	w.WriteHeader(http.StatusCreated)
}

// getFile serves a file. The content determines the media type, because the
// name and the type that the client has stated can be lies.
func (s *Server) getFile(w http.ResponseWriter, r *http.Request) {
	var data []byte
	var stored bool // data is nil for an empty file too
	err := s.db.Read([]any{&data, &stored}, func() error { return nil },
		"SELECT data, data IS NOT NULL FROM upload WHERE id = ?", r.PathValue("key"))
	if err != nil || !stored {
		http.NotFound(w, r)
		return
	}
	typ := http.DetectContentType(data)
	if !harmless.MatchString(typ) {
		typ = "application/octet-stream"
	}
	w.Header().Set("Content-Type", typ)
	w.Header().Set("X-Content-Type-Options", "nosniff")
	w.Header().Set("Content-Security-Policy", "default-src 'none'; frame-ancestors 'none'")
	http.ServeContent(w, r, "", time.Time{}, bytes.NewReader(data))
}
