package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net"
	"time"

	"mellium.im/xmpp"
	"mellium.im/xmpp/component"
	"mellium.im/xmpp/stream"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/mellium"
)

// This file keeps the server logged in as a component (XEP-0114).
//
// The stream ends when the other server restarts. A stranger can end it too,
// and the stanzas behind his are then lost. That is because mellium takes an
// element in the namespace of streams for a stream error, even inside a message
// (internal/stream/reader.go). It also answers each request itself, and fails
// if it cannot parse the sender or if the ID makes the answer too large.
//
// So no stream error is final, not even a conflict. If the other server lets a
// new login replace an old one, stop the old process yourself.

const (
	// loginTimeout limits a connection attempt, and then the login.
	loginTimeout = 30 * time.Second
	// loginPause is the pause before each further login.
	loginPause = time.Second
	// stableAfter is how long a stream must last to end an outage.
	stableAfter = time.Minute
)

// A componentStream is one login as a component.
type componentStream struct {
	*xmpp.Session
	ctx context.Context // done when the stream has ended
	end context.CancelFunc
}

// startComponent starts push as a component of the server behind conn. Whenever
// the stream ends, the server connects again with s.dialVia.
func (s *server) startComponent(conn net.Conn, p push.Policy, secret string) error {
	if err := s.logInComponent(conn, secret); err != nil {
		return err
	}
	if err := s.startPush(push.PublisherFunc(s.publishVia), p); err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(context.Background())
	s.stopVia = cancel
	go s.keepComponent(ctx, secret)
	return nil
}

// publishVia publishes on the latest stream. It fails as soon as that stream
// has ended, and the Engine then repeats the publish.
func (s *server) publishVia(ctx context.Context, n *push.Notification) error {
	via := s.via.Load()
	if via.ctx.Err() != nil {
		return fmt.Errorf("%w: the component has no stream", push.ErrNotReached)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stop := context.AfterFunc(via.ctx, cancel)
	defer stop()
	return mellium.Publisher{Session: via.Session}.Publish(ctx, n)
}

// logInComponent logs in on conn, and sets s.via. On failure, it closes conn.
func (s *server) logInComponent(conn net.Conn, secret string) error {
	// As in logIn, a context would be unsafe.
	conn.SetDeadline(time.Now().Add(loginTimeout))
	via, err := component.NewSession(context.Background(), s.domain, []byte(secret), conn)
	if err != nil {
		conn.Close()
		return fmt.Errorf("logging in as a component: %w", err)
	}
	conn.SetDeadline(time.Time{})
	ctx, end := context.WithCancel(context.Background())
	s.via.Store(&componentStream{Session: via, ctx: ctx, end: end})
	return nil
}

// keepComponent serves one stream after another, until ctx is done.
func (s *server) keepComponent(ctx context.Context, secret string) {
	var outage outageLog
	for {
		began := time.Now()
		err := s.serveComponent(ctx)
		if time.Since(began) >= stableAfter {
			outage = outageLog{}
		}
		for err != nil {
			if ctx.Err() != nil {
				return
			}
			outage.failed(err)
			err = s.reconnect(ctx, secret)
		}
		outage.recovered()
	}
}

// serveComponent serves s.via, and returns why that stream has ended.
func (s *server) serveComponent(ctx context.Context) error {
	via := s.via.Load()
	defer via.end()
	defer via.Conn().Close()
	stop := context.AfterFunc(ctx, func() { via.Conn().Close() })
	defer stop()
	if err := via.Serve(xmpp.HandlerFunc(s.handleRemote)); err != nil {
		return err
	}
	return errors.New("the other server has ended the stream")
}

// reconnect pauses, and then tries once to log in.
func (s *server) reconnect(ctx context.Context, secret string) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(loginPause):
	}
	conn, err := s.dialVia(ctx)
	if err != nil {
		return err
	}
	return s.logInComponent(conn, secret)
}

// An outageLog logs ever fewer failures of an outage: the first, the second,
// the fourth, and so on. It also logs when the secret is first refused.
type outageLog struct {
	failures   int
	next       int  // the number of the next failure to log
	wasRefused bool // a refused secret has been logged
	isDown     bool // the last line has reported a failure
}

func (l *outageLog) failed(err error) {
	l.failures++
	if errors.Is(err, stream.NotAuthorized) && !l.wasRefused {
		l.wasRefused = true
	} else if l.failures < l.next {
		return
	}
	l.next = 2 * l.failures
	l.isDown = true
	log.Printf("the component has no stream, and keeps trying: %.200q", err)
}

func (l *outageLog) recovered() {
	if l.isDown {
		log.Print("the component is connected again")
	}
	l.isDown = false
}
