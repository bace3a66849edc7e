//go:build linux

package main

import (
	"crypto/sha1"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/xmpp-push/push/internal/test/testenv"
)

// TestDesktop lets Gajim, Dino and profanity chat with each other. The names of
// buttons are those of Debian 12. Dino needs port 5222, so the relay has that
// port, and the server has it at another address.
func TestDesktop(t *testing.T) {
	testenv.Slow(t)
	if os.Getenv("PUSH_TEST_DESKTOP") != "1" {
		t.Skip("takes minutes; set PUSH_TEST_DESKTOP=1")
	}
	need(t, "gajim gajim-omemo dino-im profanity tmux bubblewrap xvfb openbox xdotool dbus at-spi2-core python3-pyatspi",
		"gajim", "dino-im", "profanity", "tmux", "bwrap", "Xvfb", "openbox", "xdotool",
		"dbus-daemon")
	programs := map[string]func(*chat, string) chatProgram{
		"Gajim": startGajim, "Dino": startDino,
		"profanity": func(c *chat, user string) chatProgram { return startProfanity(c, user) },
	}
	for _, pair := range [][2]string{
		{"Gajim", "Dino"}, {"Gajim", "profanity"}, {"profanity", "Dino"},
	} {
		t.Run(pair[0]+"-"+pair[1], func(t *testing.T) {
			c := newChat(t, "127.0.0.1:5222", "127.0.0.2:5222")
			// Dino 0.4.2 misses the abrupt end of a TLS connection
			// (stanza_reader.vala). It notices two minutes later, with a ping.
			c.patience = 3 * time.Minute
			c.run(programs[pair[0]](c, "romeo"), programs[pair[1]](c, "juliet"))
		})
	}
}

// desktop is a virtual screen with one client, and a home folder for it.
type desktop struct {
	*chat
	home, other, display string
}

// nobody is the user for the clients if the test runs as root, which Gajim
// refuses.
const nobody = 65534

// startDesktop starts a program with the command that the server has printed.
func startDesktop(c *chat, user, program string) *desktop {
	d := &desktop{chat: c, home: filepath.Join(c.dir, user), other: partner(user)}
	c.ok(os.Mkdir(d.home, 0o700))
	if os.Geteuid() == 0 {
		c.ok(os.Chown(d.home, nobody, nobody))
		c.ok(os.Chown(c.dir+"/certificate.pem", nobody, nobody))
	}
	var number, log output
	screen := d.command("Xvfb", "-displayfd", "1", "-screen", "0", "1000x700x24", "-nolisten",
		"tcp", "-noreset")
	screen.Stdout = &number
	c.start(screen)
	d.display = ":" + number.waitFor(c.t, `(\d+)\n`)
	c.start(d.command("openbox"))
	c.start(d.command("dbus-daemon", "--session", "--address=unix:path="+d.home+"/bus"))
	c.until("the bus runs", func() bool { _, err := os.Stat(d.home + "/bus"); return err == nil })
	client := d.command("sh", "-c", c.out.waitFor(c.t, `run  (bwrap .*) dino-im  `)+" "+program)
	client.Stdout, client.Stderr = &log, &log
	c.start(client)
	c.t.Cleanup(func() {
		if c.t.Failed() {
			c.t.Logf("%s:\n%s", program, &log)
		}
	})
	return d
}

func (d *desktop) command(name string, args ...string) *exec.Cmd {
	cmd := exec.Command(name, args...)
	cmd.Dir = d.home
	cmd.Env = []string{
		"HOME=" + d.home, "XDG_RUNTIME_DIR=" + d.home, "PATH=/usr/bin", "LANG=C.UTF-8",
		"DISPLAY=" + d.display,
		"DBUS_SESSION_BUS_ADDRESS=unix:path=" + d.home + "/bus", "GSK_RENDERER=cairo",
		"GIO_USE_NETWORK_MONITOR=base", // online, even if the machine has only loopback
	}
	if os.Geteuid() == 0 {
		cmd.SysProcAttr = &syscall.SysProcAttr{
			Credential: &syscall.Credential{Uid: nobody, Gid: nobody},
		}
	}
	return cmd
}

func (d *desktop) do(name string, args ...string) {
	d.t.Helper()
	if out, err := d.command(name, args...).CombinedOutput(); err != nil {
		d.t.Fatalf("%s %q: %v\n%s", name, args, err, out)
	}
}

// press presses widgets as soon as they appear. For a label, it only waits.
func (d *desktop) press(names ...string) {
	d.t.Helper()
	script, err := os.ReadFile("testdata/press.py")
	d.ok(err)
	for _, name := range names {
		d.until("the screen shows "+name, func() bool {
			return d.command("/usr/bin/python3", "-c", string(script), name).Run() == nil
		})
	}
}

// focus waits until a window has the keyboard. title is a regular expression.
func (d *desktop) focus(title string) {
	d.t.Helper()
	d.until("a window is named "+title, func() bool {
		return d.command("xdotool", "search", "--onlyvisible", "--name", title, "windowactivate",
			"--sync").Run() == nil
	})
}

// write types a text. A carriage return is the Enter key.
func (d *desktop) write(text string) { d.do("xdotool", "type", text) }

// choose selects a file in the file dialog.
func (d *desktop) choose(title, path string) {
	d.focus(title)
	d.do("xdotool", "sleep", "2", "type", path) // the dialog does not say when it is ready
	d.do("xdotool", "sleep", "2", "key", "Return")
}

// file returns the content of a file in the home folder, or nil.
func (d *desktop) file(name string) []byte {
	b, _ := os.ReadFile(filepath.Join(d.home, name))
	return b
}

type gajim struct{ *desktop }

func startGajim(c *chat, user string) chatProgram {
	g := gajim{startDesktop(c, user, "gajim")}
	g.press("Welcome")
	g.focus("Add Account")
	g.write(user + "@localhost\tdemo")
	g.press("Log In", "Connect")
	g.focus("Password Required") // there is no keyring
	g.write("demo")
	g.press("Login")
	c.untilKeysArePublic(user)
	return g
}

func (g gajim) ask() {
	g.do("gajim", "xmpp:"+g.other+"?roster")
	g.press("Next", "Share Status")
	g.press("Add Contact")
}

func (g gajim) agree() {} // Gajim agrees by itself if it has asked

func (g gajim) encrypt() {
	g.do("gajim", "xmpp:"+g.other+"?message")
	g.press("Start New Chat")
	g.focus("Start / Join Chat")
	g.write("\r")
	g.press("Choose encryption", "OMEMO")
	g.do("xdotool", "key", "Escape")
}

func (g gajim) history(query string, args ...any) string {
	return g.query(g.home+"/.local/share/gajim/logs.db", query, args...)
}

func (g gajim) say(text string) {
	// The input field loses the focus while Gajim is offline.
	g.focus("^Gajim")
	g.do("xdotool", "getactivewindow", "windowsize", "1000", "600", "sleep", "1",
		"mousemove", "--window", "%1", "650", "575", "click", "1")
	g.write(text + "\r")
	g.until("Gajim has sent "+text, func() bool {
		return g.history("SELECT 1 FROM logs WHERE message = ?", text) != ""
	})
}

func (g gajim) received(text string) int {
	return len(g.history(
		"SELECT group_concat('x', '') FROM logs WHERE message = ? AND additional_data LIKE '%OMEMO%'", text))
}

func (g gajim) sendFile(path string) {
	g.press("Send File*…", "Add Files…")
	g.choose("Choose", path)
	g.press("Send Files")
}

func (g gajim) download() []byte {
	// Kind 4: received.
	url := g.history("SELECT message FROM logs WHERE kind = 4 AND message LIKE 'aesgcm:%'")
	return g.file(fmt.Sprintf(".local/share/gajim/downloads/picture_%x.png", sha1.Sum([]byte(url))))
}

type dino struct{ *desktop }

func startDino(c *chat, user string) chatProgram {
	d := dino{startDesktop(c, user, "dino-im")}
	d.press("Set up account")
	d.focus("Add Account")
	d.write(user + "@localhost\r")
	d.press("Sign in to " + user + "@localhost")
	d.write("demo")
	d.press("Connect", "You can now use the account "+user+"@localhost.", "Finish")
	c.untilKeysArePublic(user)
	return d
}

func (d dino) ask() { d.t.Fatal("the test only lets Dino agree") }

func (d dino) agree() {
	d.do("dino-im", "xmpp:"+d.other)
	d.press("Accept")
}

func (d dino) encrypt() {
	// The menu has no name. Click the lock, OMEMO, and the input field.
	d.focus("^Dino")
	d.do("xdotool", "getactivewindow", "mousemove", "--window", "%1", "878", "356", "click", "1",
		"sleep", "2",
		"mousemove_relative", "--", "-45", "114", "click", "1", "sleep", "1",
		"mousemove", "--window", "%1", "550", "356", "click", "1")
	d.until("Dino uses OMEMO", func() bool {
		return d.history("SELECT max(encryption) FROM conversation") == "2"
	})
}

func (d dino) history(query string, args ...any) string {
	return d.query(d.home+"/.local/share/dino/dino.db", query, args...)
}

func (d dino) say(text string) {
	d.focus("^Dino")
	d.write(text + "\r")
	d.until("Dino has sent "+text, func() bool {
		return d.history("SELECT 1 FROM message WHERE body = ?", text) != ""
	})
}

func (d dino) received(text string) int {
	return len(d.history(
		"SELECT group_concat('x', '') FROM message WHERE body = ? AND encryption = 2", text))
}

func (d dino) sendFile(path string) {
	d.press("Send a file")
	d.choose("Select file", path)
	d.press("Send")
}

func (d dino) download() []byte {
	return d.file(".local/share/dino/files/" +
		d.history("SELECT path FROM file_transfer WHERE direction = 0"))
}
