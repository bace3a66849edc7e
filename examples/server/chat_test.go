//go:build linux

package main

import (
	"bytes"
	"crypto/sha1"
	"database/sql"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/test/freeport"
	"github.com/xmpp-push/push/internal/test/testenv"
)

// This file lets two people chat after the demo, with programs that Debian has.
// The tests type and click as they would.

// TestProfanity lets two instances of profanity chat.
func TestProfanity(t *testing.T) {
	testenv.Slow(t)
	if testing.Short() {
		t.Skip("starts several processes")
	}
	t.Parallel()
	need(t, "profanity tmux", "profanity", "tmux")
	c := newChat(t, freeport.Addr().String(), freeport.Addr().String())
	c.run(startProfanity(c, "romeo"), startProfanity(c, "juliet"))
}

// chatProgram is a client in which romeo or juliet is logged in. Its methods
// concern the other one of the two.
type chatProgram interface {
	// ask adds the contact and asks for its presence.
	ask()
	// agree accepts the contact's request, and asks back if necessary.
	agree()
	// encrypt opens the chat and enables OMEMO.
	encrypt()
	say(text string)
	// received returns how often a text has arrived with OMEMO.
	received(text string) int
	sendFile(path string)
	// download returns the file that has arrived, or nil.
	download() []byte
}

// chat is a server after the demo. Clients reach it through a relay.
type chat struct {
	t      *testing.T
	dir    string
	db     string // the server's database
	args   []string
	server *exec.Cmd
	out    output // of the server
	relay  *relay
	// patience limits each wait. It is much shorter than the time for which the
	// server keeps a lost session.
	patience time.Duration
}

// newChat starts a server at the address c2s, and a relay at the address front.
func newChat(t *testing.T, front, c2s string) *chat {
	dir, err := os.MkdirTemp("", "chat") // t.TempDir is too long for sockets, and private
	require.NoError(t, err)
	t.Cleanup(func() { os.RemoveAll(dir) })
	c := &chat{t: t, dir: dir, db: dir + "/data/server.db", relay: newRelay(t, front, c2s),
		patience: time.Minute, args: []string{
			"-data", dir + "/data", "-certificate", dir + "/certificate.pem", "-c2s", c2s,
			"-upload",
			freeport.Addr().String(),
		}}
	c.ok(os.Chmod(dir, 0o755))
	c.ok(createCertificate(dir+"/certificate.pem", "localhost"))
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("the server:\n%s", &c.out)
		}
	})
	c.startServer()
	return c
}

// TestDemoProcess is the server of a chat.
func TestDemoProcess(t *testing.T) {
	testenv.Slow(t)
	args := os.Getenv("SERVER_TEST_DEMO")
	if args == "" {
		t.Skip("only runs in a process that a test has started")
	}
	t.Fatal(serveAfterDemo(t.Context(), os.Stdout, strings.Split(args, "\n")...))
}

func (c *chat) startServer() {
	const ready = "profanity  type"
	before := strings.Count(c.out.String(), ready)
	c.server = exec.Command(os.Args[0], "-test.run=^TestDemoProcess$")
	c.server.Env = append(os.Environ(), "SERVER_TEST_DEMO="+strings.Join(c.args, "\n"))
	c.server.Stdout, c.server.Stderr = &c.out, &c.out
	c.start(c.server)
	c.until("the server runs", func() bool { return strings.Count(c.out.String(), ready) > before })
}

// run lets romeo and juliet chat.
func (c *chat) run(romeo, juliet chatProgram) {
	romeo.ask()
	juliet.agree()
	romeo.agree()
	c.until("both are subscribed", func() bool {
		return c.query(c.db,
			`SELECT count(*) FROM contact WHERE json LIKE '%"To":true,"From":true%'`) == "2"
	})
	romeo.encrypt()
	juliet.encrypt()

	var texts []string
	send := func(text string) {
		texts = append(texts, text)
		romeo.say(text + " from romeo")
		juliet.say(text + " from juliet")
	}
	arrived := func() {
		began, text := time.Now(), texts[len(texts)-1]
		c.until(fmt.Sprintf("%q has arrived", text), func() bool {
			return juliet.received(text+" from romeo") > 0 &&
				romeo.received(text+" from juliet") > 0
		})
		c.t.Logf("%q has arrived after %.1f s", text, time.Since(began).Seconds())
	}
	send("first")
	arrived()
	c.out.waitFor(c.t, `(juliet)'s phone +RINGS`)

	file := filepath.Join(c.dir, "picture.png")
	c.ok(os.WriteFile(file, picture(), 0o644))
	for _, p := range [][2]chatProgram{{romeo, juliet}, {juliet, romeo}} {
		p[0].sendFile(file)
		c.until("the picture has arrived", func() bool {
			return bytes.Equal(p[1].download(), picture())
		})
	}

	c.relay.freeze(toServer | toClient)
	send("delayed")
	c.relay.freeze(0)
	arrived()

	// libstrophe 0.12.2 does not count stanzas between <enable/> and <enabled/>
	// (src/event.c). So profanity does not repeat messages that were lost on
	// their way to the server.
	_, romeoForgets := romeo.(*profanity)
	_, julietForgets := juliet.(*profanity)
	if !romeoForgets && !julietForgets {
		c.relay.freeze(toServer | toClient)
		send("lost before the server")
		c.relay.cut()
		arrived()
	}

	sendToServer := func(text string) {
		stored := func() int {
			n, _ := strconv.Atoi(c.query(c.db,
				"SELECT count(*) FROM message WHERE archived AND instr(xml, '<payload>')"))
			return n
		}
		before := stored()
		c.relay.freeze(toClient)
		send(text)
		c.until("both archives have both messages", func() bool { return stored() >= before+4 })
	}
	sendToServer("lost behind the server")
	c.relay.cut()
	arrived()

	// The relay must not freeze until the clients can send again.
	send("connected again")
	arrived()

	sendToServer("in a killed server")
	c.ok(c.server.Process.Kill())
	c.server.Wait()
	c.relay.cut()
	c.startServer()
	arrived()

	send("last")
	arrived()
	for _, text := range texts {
		if j, r := juliet.received(text+" from romeo"),
			romeo.received(text+" from juliet"); j != 1 || r != 1 {
			c.t.Errorf("juliet got %q %d times, and romeo %d times", text, j, r)
		}
	}
}

func (c *chat) ok(err error) {
	c.t.Helper()
	require.NoError(c.t, err)
}

// until waits until done returns true.
func (c *chat) until(what string, done func() bool) {
	c.t.Helper()
	for end := time.Now().Add(c.patience); !done(); time.Sleep(100 * time.Millisecond) {
		if time.Now().After(end) {
			c.t.Fatalf("waited in vain until %s", what)
		}
	}
}

// untilKeysArePublic waits until everybody can read a user's list of devices
// and the keys of a device.
func (c *chat) untilKeysArePublic(user string) {
	c.t.Helper()
	c.until("the keys of "+user+" are public", func() bool {
		return c.query(c.db, `SELECT count(*) FROM pep_node
			WHERE account = ? AND access = 'open' AND node LIKE '%axolotl%'`,
			user+"@localhost") == "2"
	})
}

// start starts a program. It ends with the test, together with its children.
func (c *chat) start(cmd *exec.Cmd) {
	c.t.Helper()
	if cmd.SysProcAttr == nil {
		cmd.SysProcAttr = &syscall.SysProcAttr{}
	}
	cmd.SysProcAttr.Setpgid, cmd.SysProcAttr.Pdeathsig, cmd.WaitDelay = true, syscall.SIGKILL,
		time.Second
	c.ok(cmd.Start())
	c.t.Cleanup(func() {
		if cmd.ProcessState == nil {
			syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL)
			cmd.Wait()
		}
	})
}

// query returns a value from another program's SQLite database, or "".
func (c *chat) query(file, query string, args ...any) (value string) {
	db, err := sql.Open("sqlite", "file:"+file+"?mode=ro&_pragma=busy_timeout(5000)")
	c.ok(err)
	defer db.Close()
	db.QueryRow(query, args...).Scan(&value)
	return value
}

// need skips the test if a program is missing. packages has the names in
// Debian.
func need(t *testing.T, packages string, programs ...string) {
	t.Helper()
	for _, p := range programs {
		if _, err := exec.LookPath(p); err != nil {
			testenv.Missing(t, "no %s; on Debian: apt-get install %s", p, packages)
		}
	}
}

// partner returns the JID of the person with whom user chats.
func partner(user string) string {
	return map[string]string{"romeo": "juliet", "juliet": "romeo"}[user] + "@localhost"
}

// relay is a network between clients and a server that can fail.
type relay struct {
	addr string

	mu     sync.Mutex
	thawed *sync.Cond
	frozen int // directions
	conns  []net.Conn
}

// The directions of a relay.
const (
	toServer = 1 << iota
	toClient
)

func newRelay(t *testing.T, addr, server string) *relay {
	l, err := net.Listen("tcp", addr)
	require.NoError(t, err)
	r := &relay{addr: addr}
	r.thawed = sync.NewCond(&r.mu)
	t.Cleanup(func() { l.Close(); r.cut() })
	go func() {
		for {
			front, err := l.Accept()
			if err != nil {
				return
			}
			back, err := net.Dial("tcp", server)
			if err != nil {
				front.Close()
				continue
			}
			r.mu.Lock()
			r.conns = append(r.conns, front, back)
			r.mu.Unlock()
			go r.forward(toClient, front, back)
			go r.forward(toServer, back, front)
		}
	}()
	return r
}

func (r *relay) forward(direction int, to io.WriteCloser, from io.Reader) {
	defer to.Close()
	for b := make([]byte, 32<<10); ; {
		n, err := from.Read(b)
		r.mu.Lock()
		for r.frozen&direction != 0 {
			r.thawed.Wait()
		}
		r.mu.Unlock()
		if _, failed := to.Write(b[:n]); err != nil || failed != nil {
			return
		}
	}
}

// freeze holds back the data in some directions, and lets all other data pass.
func (r *relay) freeze(directions int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.frozen = directions
	r.thawed.Broadcast()
}

// cut closes all connections, and loses the data that was held back. New
// connections work.
func (r *relay) cut() {
	r.mu.Lock()
	for _, c := range r.conns {
		c.Close()
	}
	r.conns = nil
	r.mu.Unlock()
	r.freeze(0)
}

// profanity is that client in a terminal of tmux.
type profanity struct {
	*chat
	home, other string
	asked       bool
	saving      bool // download has started the download
}

func startProfanity(c *chat, user string) *profanity {
	p := &profanity{chat: c, home: filepath.Join(c.dir, user), other: partner(user)}
	c.ok(os.Mkdir(p.home, 0o700))
	out, err := p.tmux("-f", os.DevNull, "new-session", "-d", "-x", "250", "-y", "150",
		"profanity")
	require.NoError(c.t, err, out)
	c.t.Cleanup(func() {
		if c.t.Failed() {
			log, _ := os.ReadFile(p.home + "/.local/share/profanity/logs/profanity.log")
			c.t.Logf("the profanity of %s:\n%s\n%s", user, p.screen(), log)
		}
		p.tmux("kill-server")
	})
	p.enter("Type /help")
	host, port, _ := net.SplitHostPort(c.relay.addr)
	connect := strings.Fields(c.out.waitFor(c.t,
		`profanity  type  (/connect \S+ server \S+ port \S+ .*?)  `))
	connect[1], connect[3], connect[5] = user+"@localhost", host, port
	p.enter("Enter password", "/reconnect 1", "/omemo trustmode blind", strings.Join(connect, " "))
	p.enter("logged in successfully", "demo")
	// profanity 0.13.1 asks for open nodes only if it knows the server's
	// features. If it publishes keys earlier, its next publish gets a conflict.
	// It then submits the node's settings unchanged and retries forever,
	// because _omemo_bundle_publish_configure in src/xmpp/omemo.c calls
	// form_set_value with a field's name instead of its tag. The following
	// notice shows that the features have arrived
	// (sv_ev_connection_features_received in src/event/server_events.c).
	p.enter("cannot publish crypto materials before they are generated")
	p.enter("materials generated", "/omemo gen")
	c.untilKeysArePublic(user)
	return p
}

func (p *profanity) tmux(args ...string) (string, error) {
	cmd := exec.Command("tmux", append([]string{"-S", p.home + "/tmux"}, args...)...)
	cmd.Env = []string{"HOME=" + p.home, "PATH=" + os.Getenv("PATH"), "LANG=C.UTF-8"}
	out, err := cmd.CombinedOutput()
	return string(out), err
}

var emptyLines = regexp.MustCompile(`\n\s*\n`)

func (p *profanity) screen() string {
	out, _ := p.tmux("capture-pane", "-p")
	return emptyLines.ReplaceAllString(out, "\n")
}

// enter types lines, and waits until the screen shows the text want.
func (p *profanity) enter(want string, lines ...string) {
	p.t.Helper()
	for _, line := range lines {
		_, err := p.tmux("send-keys", "-l", line+"\r")
		p.ok(err)
	}
	p.until("profanity shows "+want, func() bool { return strings.Contains(p.screen(), want) })
}

func (p *profanity) ask() {
	p.asked = true
	p.enter("Sent subscription request", "/roster add "+p.other, "/sub request "+p.other)
}

func (p *profanity) agree() {
	p.enter("Received authorization request")
	p.enter("Accepted subscription", "/sub allow "+p.other)
	if !p.asked {
		p.ask()
	}
}

func (p *profanity) encrypt() {
	p.enter("[OMEMO]", "/omemo start "+p.other)
	p.until("profanity has a session", func() bool {
		files, _ := filepath.Glob(p.home + "/.local/share/profanity/omemo/*/sessions.txt")
		if len(files) == 0 {
			return false
		}
		sessions, _ := os.ReadFile(files[0])
		return bytes.Contains(sessions, []byte("["+p.other+"]"))
	})
}

// say types the text again if profanity refuses it. After a lost connection,
// profanity does so until it has fetched the contact's devices again
// (omemo_on_message_send in src/omemo/omemo.c).
func (p *profanity) say(text string) {
	const refusal = "This message cannot be decrypted for any recipient"
	typedAt := -1 // the number of refusals when the text was last typed
	p.until("profanity has sent "+text, func() bool {
		screen := p.screen()
		if refusals := strings.Count(screen, refusal); refusals > typedAt {
			typedAt = refusals
			p.enter("", text)
		}
		return strings.Contains(screen, "me: "+text)
	})
}

// received counts lines with "~", which marks messages with OMEMO.
func (p *profanity) received(text string) int {
	return len(regexp.MustCompile(`~ \S+: `+text).FindAllString(p.screen(), -1))
}

func (p *profanity) sendFile(path string) { p.enter("me: aesgcm://", "/sendfile "+path) }

func (p *profanity) download() []byte {
	file := p.home + "/download"
	m := regexp.MustCompile(`~ (?:romeo|juliet)\S*: (aesgcm://\S+)`).FindStringSubmatch(p.screen())
	if m != nil && !p.saving {
		p.saving = true
		p.enter("", "/url save "+m[1]+" "+file)
	}
	b, _ := os.ReadFile(file)
	return b
}

// TestDesktop lets Gajim, Dino and profanity chat with each other. The names of
// buttons are those of Debian 12. Dino needs port 5222, so the relay has that
// port, and the server has it at another address. To run the test:
//
//	PUSH_TEST_DESKTOP=1 go test . -run TestDesktop -v -timeout 30m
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
	out, err := d.command(name, args...).CombinedOutput()
	require.NoError(d.t, err, "%s %q\n%s", name, args, out)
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
