package main

import (
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"time"
)

// This file starts the parts of the server that the flags select.

// serve runs the server until ctx is done.
func serve(ctx context.Context, o *options, stdout io.Writer) error {
	if o.record != "" {
		recorder, err := record(o)
		if err != nil {
			return err
		}
		o.recorder = recorder
		defer stopRecording(o)
	}
	if o.Data != "" || o.database != "" {
		db, err := openStore(ctx, o)
		if err != nil {
			return err
		}
		defer db.Close()
	}
	if o.history != nil {
		observeForInspector(o)
	}
	restoreCollector := tuneCollector(o)
	defer restoreCollector()

	s, err := openServer(o)
	if err != nil {
		return err
	}
	defer closeServer(s)
	stopFollowing := followStore(ctx, o, s)
	defer stopFollowing()

	clients, components, err := listen(s, o, stdout)
	if err != nil {
		return err
	}
	if o.demo {
		phones, err := givePhones(s, o, components)
		if err != nil {
			return err
		}
		defer phones.Close()
		phones.Answer(o.timeline.ring)
	}
	if o.inspect != "" {
		pages, err := inspect(s, o)
		if err != nil {
			return err
		}
		defer pages.Close()
		fmt.Fprintf(stdout, "inspector   http://%s/   why a phone did not ring: "+
			"look up juliet@%s (on this machine); /metrics for Prometheus\n", pages.Addr, s.domain)
	}
	printAddresses(stdout, s, o, clients, components)

	err = s.checkLink(ctx, stdout, o.checks)
	if o.once && o.checks != nil {
		return err
	}
	<-ctx.Done()
	return nil
}

// tuneCollector adapts the garbage collector to the server's storage, until
// restore is called.
func tuneCollector(o *options) (restore func()) {
	if o.Data == "" && os.Getenv("GOGC") == "" {
		// Without a folder, the database takes memory too. A flood then stays
		// within 200 MB only if the heap has less room to grow.
		previous := debug.SetGCPercent(50)
		return func() { debug.SetGCPercent(previous) }
	}
	// The collector counts this untouched memory as live, so it runs less often
	// while the heap is small. A higher GOGC would multiply a large heap too.
	ballast := make([]byte, 16<<20)
	return func() { runtime.KeepAlive(ballast) }
}

// openServer returns a server with its accounts, certificate and stored data.
func openServer(o *options) (*Server, error) {
	s, err := NewServer(o.Config)
	if err != nil {
		return nil, err
	}
	for _, u := range o.users {
		if err := s.AddAccount(u.name, u.password); err != nil {
			return nil, err
		}
	}
	if err := useTLS(s, o); err != nil {
		return nil, err
	}
	if err := s.restore(); err != nil {
		return nil, fmt.Errorf("%s: %w", filepath.Join(o.Data, "server.db"), err)
	}
	return s, nil
}

// closeServer closes s. Pending notifications get five seconds.
func closeServer(s *Server) {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	if err := s.Close(ctx); err != nil {
		s.log.Warn("closed", "err", err)
	}
}

// listen opens the server's ports, and returns two of their addresses.
func listen(s *Server, o *options, stdout io.Writer) (clients, components net.Addr, err error) {
	if o.upload != "" {
		if err := s.ListenUploads(o.upload); err != nil {
			return nil, nil, err
		}
	}
	clients, err = s.ListenClients(o.c2s)
	if err != nil {
		return nil, nil, err
	}
	components, err = s.ListenComponents(o.component)
	if err != nil {
		return nil, nil, err
	}
	if o.websocket == "" {
		return clients, components, nil
	}
	at, err := s.ListenWebSocket(o.websocket)
	if err != nil {
		return nil, nil, err
	}
	fmt.Fprintf(stdout, "websocket   ws://%s/xmpp-websocket   "+
		"from this machine only; a proxy with TLS makes it reachable\n", at)
	if o.webpush {
		fmt.Fprintf(stdout, "page        http://%s/   "+
			"a client that is notified after you close it\n", at)
	}
	return clients, components, nil
}

// printAddresses says where and how clients and components can log in.
func printAddresses(w io.Writer, s *Server, o *options, clients, components net.Addr) {
	fmt.Fprintf(w, "domain      %s\n", s.domain)
	fmt.Fprintf(w, "clients     %s   STARTTLS with %s; without TLS from this machine only\n",
		clients, s.certificate)
	if s.link != nil {
		fmt.Fprintf(w, "s2s         %s   port 5269 of the domain, "+
			"or its SRV record _xmpp-server, must lead here\n", s.linkListener.Addr())
	}
	fmt.Fprintf(w, "components  %s   secret %s\n", components, o.ComponentSecret)
	for _, u := range o.users {
		if o.DefaultAccounts {
			fmt.Fprintf(w, "account     %s@%s   password %s\n", u.name, s.domain, u.password)
		} else {
			fmt.Fprintf(w, "account     %s@%s\n", u.name, s.domain)
		}
	}
	if o.demo {
		invite(w, s, o, clients)
	}
}
