package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/xmpp-push/push/internal/peer"
	"github.com/xmpp-push/push/internal/test/testenv"
)

// A flood is one way in which an account sends as much as it can.
type flood struct {
	name        string
	connections int
	deaf        bool // the connections read nothing
	// next returns the data for write number i of a connection. If it is empty,
	// the connection stays open and silent.
	next func(i int) string
}

// floodUsers is the number of accounts that are the recipients of floods.
const floodUsers = 300

func floods() []flood {
	large := strings.Repeat("x", 250_000)
	wide := strings.Repeat("<a/>", 9000)
	deep := strings.Repeat(strings.Repeat("<a>", 45)+strings.Repeat("</a>", 45), 200)
	chat := func(to, content string) string {
		return "<message type='chat' to='" + to + "@localhost'><body>x</body>" + content +
			"</message>"
	}
	iq := func(typ, content string) string {
		return "<iq type='" + typ + "' id='q'>" + content + "</iq>"
	}
	pubsub := func(typ, content string) string {
		return iq(typ, "<pubsub xmlns='"+nsPubsub+"'>"+content+"</pubsub>")
	}
	publish := func(node, content string) string {
		return pubsub("set", "<publish node='"+node+"'><item id='i'><x xmlns='urn:x'>"+content+
			"</x></item></publish>")
	}
	always := func(s string) func(int) string { return func(int) string { return s } }
	once := func(s string) func(int) string {
		return func(i int) string { return []string{s, ""}[min(i, 1)] }
	}
	toAll := func(content string) func(int) string {
		return func(i int) string { return chat(fmt.Sprint("u", i%floodUsers), content) }
	}
	return []flood{
		{"many, to one", 1, false, always(strings.Repeat(chat("juliet", ""), 100))},
		{"many, to all", maxSessions, false, toAll("")},
		{"large, to one", maxSessions, false, always(chat("juliet", large))},
		{"large, to all", maxSessions, false, toAll(large)},
		{"wide, to all", maxSessions, false, toAll(wide)},
		{"deep, to itself", maxSessions, true, always(chat("nurse", deep))},
		{"slowly", 4 * maxSessions, false, once("<message>" + wide)},
		{"slowly, attributes", maxSessions, false, once("<message" + strings.Repeat(" a=''", 50_000))},
		{"presence", maxSessions, true, always("<presence>" + wide + "</presence><presence>" + wide[:400] + "</presence>")},
		{"requests for acknowledgements", maxSessions, true, always(strings.Repeat("<r xmlns='"+nsSM+"'/>", 1000))},
		{"archive", maxSessions, true, always(iq("set", "<query xmlns='"+nsMAM+"'/>"))},
		{"contacts", 1, false, func(i int) string {
			return iq("set", fmt.Sprint("<query xmlns='", nsRoster, "'><item jid='u", i,
				"@x' name='", large, "'/></query>"))
		}},
		{"nodes", 1, false, func(i int) string { return publish(fmt.Sprint(i, large), "") }},
		{"one item, many times", 1, false, always(publish("n", large) +
			pubsub("get", "<items node='n'>"+strings.Repeat("<item id='i'/>", 2000)+"</items>"))},
		{"items", maxSessions, true, func(i int) string {
			return publish(fmt.Sprint("n", i%100), wide)
		}},
	}
}

// TestFlood has one account send as much as it can, in one way after the other.
// Meanwhile, two other users must be able to chat, and the server must stay
// within 200 MB. PUSH_TEST_FULL=1 makes each flood ten times as long.
func TestFlood(t *testing.T) {
	skipHeavy(t, "floods a server for a quarter of a minute")
	if _, err := os.Stat("/proc/self/status"); err != nil {
		t.Skip("needs Linux")
	}
	length := 700 * time.Millisecond
	if testenv.Full {
		length *= 10
	}
	program := buildServer(t)
	for name, dir := range map[string]string{"memory": "", "disk": t.TempDir()} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			args := []string{
				"-quiet", "-user", "juliet:pw", "-user", "romeo:pw", "-user", "nurse:pw",
			}
			for i := range floodUsers {
				args = append(args, "-user", fmt.Sprint("u", i, ":pw"))
			}
			p := startCommand(t, exec.Command(program), dir, args...)
			defer p.end(syscall.SIGKILL)
			connect := func(user, resource string) *peer.Client {
				c, err := peer.Connect(p.dial(), folderLogin(user, resource))
				if err == nil {
					err = c.Available()
				}
				if err != nil {
					t.Fatal(err)
				}
				return c
			}
			phone, juliet, romeo := connect("juliet", "phone"), connect("juliet", "laptop"),
				connect("romeo", "r")
			phone.Drop()
			for _, f := range floods() {
				stop := f.start(p)
				// The server's processor time during a wait does not depend on
				// what else the machine does.
				var waits, work []time.Duration
				for end := time.Now().Add(length); time.Now().Before(end) ||
					len(waits) < 5; time.Sleep(50 * time.Millisecond) {
					began := time.Now()
					before := usageOf(p.cmd.Process.Pid).cpu
					ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
					romeo.Chat("juliet@localhost", "still there?")
					if err := juliet.Body(ctx, "still there?"); err != nil {
						t.Fatalf("%s: %v", f.name, err)
					}
					cancel()
					after := usageOf(p.cmd.Process.Pid).cpu
					work = append(work, after-before)
					waits = append(waits, time.Since(began).Round(time.Millisecond))
				}
				stop()
				slices.Sort(waits)
				peak := peakMemory(t, p.cmd.Process.Pid)
				slices.Sort(work)
				t.Logf("%-30s median wait %6v, median work meanwhile %6v, peak so far %d MB",
					f.name, waits[len(waits)/2], work[len(work)/2], peak)
				if work[len(work)/2] > 500*time.Millisecond {
					t.Errorf("%s: the server works %v before it delivers a message", f.name,
						work[len(work)/2])
				}
				if peak > 200 {
					t.Fatalf("%s: the server has used %d MB", f.name, peak)
				}
			}
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			if juliet.Body(ctx, "x") != nil {
				t.Error("no flood has reached its recipient")
			}
			if _, err := phone.Resume(p.dial()); err != nil {
				t.Errorf("the sleeping phone: %v", err)
			}
		})
	}
}

// start begins the flood. A connection that the server closes is opened again.
func (f flood) start(p *process) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var senders sync.WaitGroup
	for n := range f.connections {
		senders.Go(func() {
			for i := 0; ctx.Err() == nil; time.Sleep(100 * time.Millisecond) {
				conn, err := net.Dial("tcp", strings.Fields(p.told["clients"])[0])
				if err != nil {
					return
				}
				context.AfterFunc(ctx, func() { conn.Close() })
				if !f.deaf {
					go io.Copy(io.Discard, conn)
				}
				_, err = fmt.Fprint(conn, streamHeader, "<auth xmlns='", nsSASL,
					"' mechanism='PLAIN'>AG51cnNlAHB3</auth>", streamHeader,
					"<iq type='set' id='b'><bind xmlns='", nsBind, "'><resource>r", n,
					"</resource></bind></iq>",
					"<enable xmlns='", nsSM, "' resume='true'/><presence/>")
				for ; err == nil && f.next(i) != ""; i++ {
					_, err = io.WriteString(conn, f.next(i))
				}
				if err == nil {
					return
				}
				conn.Close()
			}
		})
	}
	return func() { cancel(); senders.Wait() }
}

// peakMemory returns the largest resident size of a process so far, in MB.
func peakMemory(t *testing.T, pid int) int {
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		t.Fatal(err)
	}
	kB, _ := strconv.Atoi(
		string(bytes.TrimSpace(regexp.MustCompile(`VmHWM:(\s*\d+)`).FindSubmatch(status)[1])))
	return kB * 1024 / 1e6
}
