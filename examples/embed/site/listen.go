package site

import (
	"context"
	"crypto/tls"
	"fmt"
	"log"
	"net"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/xmpp-push/push/examples/embed/xmpp"
)

// Listen opens the port for clients. If o is public, they can be anywhere.
func Listen(o Options) (net.Listener, error) {
	host := "127.0.0.1"
	if o.IsPublic() {
		host = ""
	}
	return net.Listen("tcp", fmt.Sprint(host, ":", o.Port))
}

// UntilSignal returns a context that ends when the server must stop. That
// includes the end of its terminal, unless it runs under nohup.
func UntilSignal() (context.Context, context.CancelFunc) {
	signals := []os.Signal{os.Interrupt, syscall.SIGTERM}
	if !signal.Ignored(syscall.SIGHUP) {
		signals = append(signals, syscall.SIGHUP)
	}
	return signal.NotifyContext(context.Background(), signals...)
}

// Serve starts serve for each connection of a client, until ctx ends. If o is
// public, serve gets only connections with TLS.
func Serve(ctx context.Context, listener net.Listener, o Options, serve func(net.Conn)) {
	security := "without TLS"
	if o.IsPublic() {
		security = "with TLS"
		serve = afterTLS(o, serve)
	}
	context.AfterFunc(ctx, func() { listener.Close() })
	log.Printf("serving clients of %s at %v, %s", o.Domain, listener.Addr(), security)
	for {
		conn, err := listener.Accept()
		if ctx.Err() != nil {
			return
		}
		if err != nil { // for example, the process has too many open files
			log.Print(err)
			time.Sleep(time.Second)
			continue
		}
		go serve(conn)
	}
}

// afterTLS returns a function that negotiates TLS, and then calls serve.
func afterTLS(o Options, serve func(net.Conn)) func(net.Conn) {
	config := &tls.Config{
		GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
			return o.Certificate()
		},
	}
	return func(conn net.Conn) {
		secure, err := xmpp.StartTLS(conn, o.Domain, config)
		if err != nil {
			log.Printf("client at %v: no TLS: %.200v", conn.RemoteAddr(), err)
			conn.Close()
			return
		}
		serve(secure)
	}
}
