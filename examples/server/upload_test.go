package main

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"image"
	"image/png"
	"io"
	"net/http"
	"net/http/httptest"
	"path"
	"strings"
	"testing"
	"time"

	"github.com/xmpp-push/push/internal/test/peer"
	"github.com/xmpp-push/push/internal/wire/element"
)

// uploader is a server with an upload service, and an HTTP client that trusts
// it.
type uploader struct {
	*world
	http *http.Client
}

func newUploader(t *testing.T) *uploader {
	s, _, _ := listening(t)
	w := &world{t: t, srv: s}
	w.ok(w.srv.ListenUploads("127.0.0.1:0"))
	roots := x509.NewCertPool()
	roots.AddCert(w.srv.certificate.current.Leaf)
	return &uploader{
		w, &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}}},
	}
}

func (u *uploader) connect(user, resource string) *peer.Client {
	c, err := peer.Connect(pipe(u.srv.ServeClient),
		peer.Login{Domain: "localhost", User: user, Password: "pässword", Resource: resource})
	u.ok(err)
	return c
}

func slotRequest(name string, size any) *element.Element {
	return element.New(nsUpload, "request", "filename", name, "size", fmt.Sprint(size),
		"content-type", "text/html")
}

func (u *uploader) slot(c *peer.Client, name string, size int) (put, get string) {
	u.t.Helper()
	reply, err := c.Request(u.ctx(), "get", "localhost", slotRequest(name, size))
	u.ok(err)
	return reply.First().Child(nsUpload, "put").Get("url"),
		reply.First().Child(nsUpload, "get").Get("url")
}

// expect sends an HTTP request and checks the status of the response.
func (u *uploader) expect(status int, method, url, body string) (http.Header, string) {
	u.t.Helper()
	req, err := http.NewRequest(method, url, strings.NewReader(body))
	u.ok(err)
	req.Header.Set("Content-Type", "text/html")
	resp, err := u.http.Do(req)
	u.ok(err)
	defer resp.Body.Close()
	got, err := io.ReadAll(resp.Body)
	u.ok(err)
	if resp.StatusCode != status {
		u.t.Errorf("%s %s: %s, want %d", method, url, resp.Status, status)
	}
	return resp.Header, string(got)
}

func (u *uploader) upload(c *peer.Client, name, content string) (get string) {
	u.t.Helper()
	put, get := u.slot(c, name, len(content))
	u.expect(201, "PUT", put, content)
	return get
}

// TestUpload checks that only the owner of a slot can write it: once, in time,
// and with the stated size.
func TestUpload(t *testing.T) {
	u := newUploader(t)
	juliet := u.connect("juliet", "phone")
	info, err := juliet.Request(u.ctx(), "get", "localhost", element.New(nsDiscoInfo, "query"))
	u.ok(err)
	if !strings.Contains(info.String(), "<feature var='"+nsUpload) ||
		info.First().Child(element.NSForm, "x").Field("max-file-size") != "10485760" {
		t.Errorf("the server announces %s", info)
	}
	put, get := u.slot(juliet, "../a b?#ü.txt", 5)
	u.expect(404, "GET", get, "")
	u.expect(403, "PUT", get, "forge")
	u.expect(403, "PUT", put, "too long")
	u.expect(403, "PUT", put, "less")
	u.expect(201, "PUT", put, "hello")
	u.expect(403, "PUT", put, "again")
	u.expect(404, "GET", put, "")
	u.expect(405, "DELETE", get, "")
	if _, got := u.expect(200, "GET", get, ""); got != "hello" {
		t.Errorf("the file contains %q", got)
	}
	// Dino asks before it downloads.
	if h, _ := u.expect(200, "HEAD", get, ""); h.Get("Content-Length") != "5" {
		t.Errorf("HEAD: %v", h)
	}
	put, _ = u.slot(juliet, "late", 1)
	u.srv.db.Do("UPDATE upload SET at = at - ?", int(transferTimeout.Seconds()))
	u.ok(u.srv.db.Settle())
	u.expect(403, "PUT", put, "x")
	u.expect(200, "GET", get, "")

	u.refused(juliet, "localhost", slotRequest("a", maxFile+1), "file-too-large")
	for _, size := range []any{-1, "", "1e3", "99999999999999999999"} {
		u.refused(juliet, "localhost", slotRequest("a", size), "bad-request")
	}
	for _, name := range []string{"", strings.Repeat("a", maxName+1)} {
		u.refused(juliet, "localhost", slotRequest(name, 1),
			"text xmlns='"+element.NSStanzas+"'>A file needs")
	}
	for _, name := range []string{"/", ".", "..", `..\..`, "a/", "%2F", strings.Repeat("漢", 255)} {
		for _, content := range []string{"", "text"} {
			if _, got := u.expect(200, "GET", u.upload(juliet, name, content), ""); got != content {
				t.Errorf("the file %q contains %q, want %q", name, got, content)
			}
		}
	}
}

// TestUploadDiscovery looks for the service among the items of the server, as
// Siskin does.
func TestUploadDiscovery(t *testing.T) {
	u := newUploader(t)
	juliet := u.connect("juliet", "phone")
	items, err := juliet.Request(u.ctx(), "get", "localhost", element.New(nsDiscoItems, "query"))
	u.ok(err)
	service := items.First().First().Get("jid")
	info, err := juliet.Request(u.ctx(), "get", service, element.New(nsDiscoInfo, "query"))
	u.ok(err)
	if !strings.Contains(info.String(), "<feature var='"+nsUpload) {
		t.Fatalf("the items are %s, and the first one is %s", items, info)
	}
	_, err = juliet.Request(u.ctx(), "get", service, slotRequest("a", 1))
	u.ok(err)
}

// TestUploadCORS sends the requests of a client in a browser.
func TestUploadCORS(t *testing.T) {
	u := newUploader(t)
	put, get := u.slot(u.connect("juliet", "browser"), "a", 1)
	asked, _ := u.expect(200, "OPTIONS", put, "")
	if !strings.Contains(asked.Get("Access-Control-Allow-Methods"), "PUT") ||
		asked.Get("Access-Control-Allow-Headers") != "*" {
		t.Errorf("OPTIONS: %v", asked)
	}
	stored, _ := u.expect(201, "PUT", put, "x")
	refused, _ := u.expect(403, "PUT", put, "x")
	read, _ := u.expect(200, "GET", get, "")
	for _, h := range []http.Header{asked, stored, refused, read} {
		if h.Get("Access-Control-Allow-Origin") != "*" {
			t.Errorf("a browser hides the response with %v", h)
		}
	}
}

// TestUploadTypes checks that a browser runs no uploaded code.
func TestUploadTypes(t *testing.T) {
	u := newUploader(t)
	juliet := u.connect("juliet", "phone")
	for content, want := range map[string]string{
		string(picture()):                    "image/png",
		"Good morrow":                        "text/plain; charset=utf-8",
		"<html><script>":                     "application/octet-stream",
		"<?xml version='1.0'?><svg onload=>": "application/octet-stream",
		"%PDF-1.7":                           "application/octet-stream",
	} {
		h, _ := u.expect(200, "GET", u.upload(juliet, "page.html", content), "")
		if h.Get("Content-Type") != want || h.Get("X-Content-Type-Options") != "nosniff" ||
			!strings.Contains(h.Get("Content-Security-Policy"), "default-src 'none'") {
			t.Errorf("%.20q is served with %v, want %s", content, h, want)
		}
	}
}

// TestUploadQuota fills an account. It must lose its own oldest files, and only
// for files that were really uploaded.
func TestUploadQuota(t *testing.T) {
	u := newUploader(t)
	juliet, romeo := u.connect("juliet", "phone"), u.connect("romeo", "balcony")
	others, oldest := u.upload(romeo, "a", "his"), u.upload(juliet, "a", "hers")
	maxFileBytes := u.srv.fileQuota()
	for range 2 * maxFileBytes / maxFile {
		u.slot(juliet, "unused", maxFile)
	}
	u.expect(200, "GET", oldest, "")
	// These rows stand for files that leave room for two small ones.
	for i := range maxFileBytes/minFileBytes - 2 {
		u.srv.db.Do("INSERT INTO upload VALUES (NULL, ?, 'juliet@localhost', 1, 0, x'00')", i)
	}
	u.upload(juliet, "a", "fits")
	u.expect(200, "GET", oldest, "")
	newest := u.upload(juliet, "a", "too much")
	u.expect(404, "GET", oldest, "")
	u.expect(200, "GET", newest, "")
	u.expect(200, "GET", others, "")
	u.upload(juliet, "a", strings.Repeat("x", maxFile))
	var files, slots int
	u.ok(u.srv.db.Read([]any{&files, &slots}, func() error { return nil },
		"SELECT count(data), count(*) - count(data) FROM upload WHERE account = 'juliet@localhost'"))
	if files != (maxFileBytes-maxFile)/minFileBytes+1 || slots > maxFileBytes/maxFile {
		t.Errorf("the account has %d files and %d slots", files, slots)
	}
}

// Newer slots push a slot out while its file is on the way. The client must not
// be told that the file is stored.
func TestUploadLosesSlot(t *testing.T) {
	u := newUploader(t)
	juliet := u.connect("juliet", "phone")
	put, get := u.slot(juliet, "a", 2)
	body, sending := io.Pipe()
	go func() {
		defer sending.Close()
		io.WriteString(sending, "1") // returns when the server has found the slot
		for range u.srv.fileQuota() / maxFile {
			juliet.Request(u.ctx(), "get", "localhost", slotRequest("b", maxFile))
		}
		io.WriteString(sending, "2")
	}()
	request := httptest.NewRequest("PUT", put, body)
	request.ContentLength = 2
	request.SetPathValue("key", path.Base(path.Dir(put)))
	response := httptest.NewRecorder()
	u.srv.putFile(response, request)
	if response.Code != http.StatusForbidden {
		t.Errorf("got status %d, want 403", response.Code)
	}
	u.expect(404, "GET", get, "")
}

// TestSlowUploads has one account begin many uploads and finish none. Another
// account must still be able to share a file.
func TestSlowUploads(t *testing.T) {
	u := newUploader(t)
	u.http.Timeout = time.Minute
	juliet, romeo := u.connect("juliet", "phone"), u.connect("romeo", "balcony")
	put, _ := u.slot(romeo, "slow", 1000)
	for range 20 {
		at, path, _ := strings.Cut(strings.TrimPrefix(put, "https://"), "/")
		conn, err := tls.Dial("tcp", at, u.http.Transport.(*http.Transport).TLSClientConfig)
		u.ok(err)
		defer conn.Close()
		fmt.Fprintf(conn, "PUT /%s HTTP/1.1\r\nHost: %s\r\nContent-Length: 1000\r\n\r\n", path, at)
	}
	u.expect(200, "GET", u.upload(juliet, "a", "hers"), "")
}

// picture returns a small PNG file.
func picture() []byte {
	var b bytes.Buffer
	png.Encode(&b, image.NewGray(image.Rect(0, 0, 200, 100)))
	return b.Bytes()
}
