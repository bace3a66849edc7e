package webpush

import (
	"errors"
	"net/url"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/xmpp-push/push/internal/filelock"
)

// TestKeyFileWithoutLinks creates a key on a file system without hard links,
// such as exFAT or a network folder.
func TestKeyFileWithoutLinks(t *testing.T) {
	filelock.Link = func(from, to string) error {
		return &os.LinkError{Op: "link", Old: from, New: to, Err: errors.ErrUnsupported}
	}
	defer func() { filelock.Link = os.Link }()
	name := filepath.Join(t.TempDir(), "webpush.key")
	created, err := KeyFile(name)
	if err != nil {
		t.Fatal(err)
	}
	read, err := KeyFile(name)
	if err != nil {
		t.Fatal(err)
	}
	if created.Public() != read.Public() {
		t.Error("the second call returns another key")
	}
	if files, _ := os.ReadDir(filepath.Dir(name)); len(files) != 1 {
		t.Errorf("the folder contains %v, want one file", files)
	}
}

// TestTokenFollowsClock changes the system clock after a token was created.
// Push services refuse expired tokens, and tokens that are valid for more than
// a day.
func TestTokenFollowsClock(t *testing.T) {
	k, err := GenerateKey()
	if err != nil {
		t.Fatal(err)
	}
	u := &url.URL{Scheme: "https", Host: "push.example.net", Path: "/x"}
	const hour = int64(time.Hour / time.Second)
	for _, c := range []struct {
		name  string
		later int64 // seconds
		same  bool
	}{
		{"an hour later", hour, true},
		{"the clock is set forward", 48 * hour, false},
		{"the clock is set back", -48 * hour, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			var cache tokens
			now := time.Now().Unix()
			first, err := cache.get(string(k.private), u, "mailto:admin@example.com", now)
			if err != nil {
				t.Fatal(err)
			}
			second, err := cache.get(string(k.private), u, "mailto:admin@example.com", now+c.later)
			if err != nil {
				t.Fatal(err)
			}
			if same := first == second; same != c.same {
				t.Errorf("tokens are equal: %v, want %v", same, c.same)
			}
		})
	}
}
