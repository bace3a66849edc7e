package main

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/pushtest"
)

// TestIntegration runs the integration test of package pushtest for this
// server. Package pushhost must log no hint meanwhile.
func TestIntegration(t *testing.T) {
	var logged strings.Builder
	log.SetOutput(&logged)
	defer log.SetOutput(os.Stderr)
	synctest.Test(t, func(t *testing.T) {
		pushtest.Integration(t, func(t testing.TB, service func([]byte) [][]byte) pushtest.Server {
			var s *server
			s, err := newServer(func(_ string, stanza []byte) {
				for _, reply := range service(stanza) {
					s.reply(reply)
				}
			})
			require.NoError(t, err)
			t.Cleanup(func() {
				assert.NoError(t, s.push.Close(context.Background()))
			})
			return &suite{server: s}
		})
	})
	if strings.Contains(logged.String(), "pushhost:") {
		t.Errorf("the log has a warning:\n%s", logged.String())
	}
}

// TestArguments runs main in another process, with an argument.
func TestArguments(t *testing.T) {
	if flag.NArg() > 0 {
		main()
		return
	}
	out, err := exec.Command(os.Args[0], "-test.run=^TestArguments$", "extra").CombinedOutput()
	assert.Error(t, err, "%s", out)
	assert.Contains(t, string(out), "takes no arguments")
}

// suite implements pushtest.Server for this server.
type suite struct {
	*server
	devices []*device
}

// device implements pushtest.Device and pushtest.Staller.
type device struct {
	suite *suite
	*session
	h      uint32 // the number of stanzas that the device has received
	silent bool   // set while the device acknowledges nothing
}

func (s *suite) Connect(account, resource string) pushtest.Device {
	d := &device{suite: s}
	d.session = s.open(account+"@"+domain+"/"+resource, d.count)
	s.devices = append(s.devices, d)
	return d
}

func (d *device) count(element []byte) {
	if !bytes.HasPrefix(element, []byte("<enabled")) {
		d.h++
	}
}

// settle makes the devices acknowledge what they have received.
func (s *suite) settle() {
	for _, d := range s.devices {
		if !d.silent {
			d.receive(fmt.Appendf(nil, `<a xmlns="urn:xmpp:sm:3" h="%d"/>`, d.h))
		}
	}
}

func (s *suite) Route(stanza []byte) {
	st, _ := push.ParseStanza("", stanza)
	archived := st.Class > push.ClassPlain && st.Type != push.MessageGroupchat
	if from, _, _ := strings.Cut(st.From, "/"); strings.HasSuffix(from, "@"+domain) {
		s.deliver(from, "", stanza, archived)
	}
	if to, _, _ := strings.Cut(st.To, "/"); strings.HasSuffix(to, "@"+domain) {
		s.deliver(to, st.To, stanza, archived)
	}
	s.settle()
}

func (s *suite) Resume(of pushtest.Device) {
	d := of.(*device)
	d.silent = false
	d.resumed(d.h, d.count)
	s.settle()
}

func (d *device) Send(stanza []byte) {
	if d.receive(stanza) {
		d.suite.settle()
	} else {
		d.suite.Route(bytes.Replace(stanza, []byte(" "), []byte(` from="`+d.jid+`" `), 1))
	}
}

func (d *device) Stall() { d.silent = true }
func (d *device) Cut()   { d.silent = true; d.lost() }

func (d *device) Close() {
	d.suite.devices = slices.DeleteFunc(d.suite.devices, func(o *device) bool { return o == d })
	d.closed()
}
