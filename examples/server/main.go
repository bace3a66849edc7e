// Command server is a small XMPP server with push notifications. It is the
// quick start of package push, and an example of how to use the package in a
// server.
//
//	go run ./examples/server -demo            the demo, in ten seconds
//	go run ./examples/server -demo -nodes 3   a cluster, in which one server is killed
//	go run ./examples/server                  accounts juliet and romeo, for real clients
//	go run ./examples/server -load            its speed, compared with other servers
//
// The server is for reading and experiments, not for production. It connects to
// other servers only for push notifications. The files:
//
//   - push.go: the connection between the server and package pushhost
//   - link.go: push services on other domains, with package pushlink
//   - bookmarks.go, rooms.go: what the server tells the Engine about a chat
//   - account.go, sm.go: sessions, and how they end, hibernate and are resumed
//   - route.go, address.go, archive.go, offline.go: delivery of messages
//   - successor.go: messages for a client that has died and logs in again
//   - backlog.go, quota.go, forged.go: what protects users from each other
//   - storage.go, owners.go: data that survives a restart, and whose it is
//   - server.go, stream.go, tls.go, websocket.go, component.go, survive.go:
//     connections of clients and components
//   - login.go, sasl.go, scram.go, bind2.go, strangers.go: the login
//   - webpush.go and webpage/: Web Push for browsers, and a client for it
//   - iq.go, presence.go, pep.go, events.go, upload.go: other features that
//     clients need
//   - cluster.go: several servers in a cluster
//   - flags.go, serve.go, database.go, inspect.go: from the command line to a
//     running server
//   - demo.go, nodes.go, script.go, timeline.go: the flag -demo
//   - try.go: what readers need to log in after the demo
//   - load.go, meter.go: the flag -load
//
// stories_test.go runs the same scenarios with this server and with a real
// Prosody, and compares the publishes.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/signal"
	"syscall"

	"github.com/xmpp-push/push/pushhttp"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	code := run(ctx, os.Args[1:], os.Stdout, os.Stderr)
	stop()
	os.Exit(code)
}

// run runs the command, and returns its exit code.
func run(ctx context.Context, args []string, stdout, stderr io.Writer) int {
	o, err := parse(args, stderr)
	if errors.Is(err, flag.ErrHelp) {
		return 0
	}
	if err != nil {
		fmt.Fprintln(stderr, "server:", err)
		return 2
	}
	o.Logger = slog.New(slog.NewTextHandler(stderr, &slog.HandlerOptions{Level: o.logLevel()}))
	if o.inspect != "" {
		o.history = pushhttp.NewHistory(pushhttp.HistoryConfig{})
	}

	switch {
	case o.load:
		err = load(ctx, stdout, o)
	case o.demo && o.nodes > 1:
		err = nodesDemo(ctx, o, stdout, stderr)
	case o.demo:
		err = demoAndServe(ctx, o, stdout, stderr)
	default:
		err = serve(ctx, o, stdout)
	}
	if err != nil {
		fmt.Fprintln(stderr, "server:", err)
		return 1
	}
	return 0
}

// demoAndServe plays the demo. Without -once, it then runs a server at which
// readers can log in.
func demoAndServe(ctx context.Context, o *options, stdout, stderr io.Writer) error {
	o.timeline = newTimeline(stdout)
	o.timeline.brief = !o.verbose
	err := runDemo(ctx, o.timeline, o.history.Observer())
	if ctx.Err() != nil {
		return errors.New("the demo was interrupted")
	}
	if err != nil {
		err = fmt.Errorf("the demo failed: %w", err)
	}
	if o.once {
		return err
	}
	if err != nil {
		fmt.Fprintln(stderr, "server:", err)
	}
	for _, addr := range o.movable {
		*addr = freeAddress(*addr)
	}
	o.Observer = o.timeline.observer()
	return serve(ctx, o, stdout)
}
