package webpush

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/xmpp-push/push/internal/hostcall"
	"github.com/xmpp-push/push/internal/netguard"
)

const (
	// resolveTimeout limits the time to resolve a name. It is longer than the 5
	// seconds after which resolvers usually repeat a lost query (resolv.conf).
	resolveTimeout = 12 * time.Second
	// dialTimeout limits the time to connect. The sum of both limits is lower
	// than Policy.ReplyTimeout, which limits the whole publish.
	dialTimeout = 10 * time.Second
)

// dial connects to the host and port in address. It implements
// http.Transport.DialContext. It only connects to IP addresses that package
// netguard allows. With Config.Proxy, http.Transport calls dial only for the
// proxy, whose IP addresses are not checked.
func (p *Publisher) dial(ctx context.Context, _, address string) (net.Conn, error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	number, err := strconv.ParseUint(port, 10, 16)
	if err != nil {
		return nil, err
	}
	addrs, err := p.resolve(ctx, host)
	if err != nil {
		return nil, err
	}
	allowed := netguard.Select(addrs, uint16(number), func(a netip.Addr) bool {
		return p.cfg.Proxy != nil || netguard.Allows(p.cfg.Networks, a)
	})
	if len(allowed) == 0 {
		return nil, errPrivate
	}
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	return netguard.ConnectFirst(ctx, allowed, p.connect)
}

// hostFuncs calls Config.Resolve and Config.Dial, which can panic or hang.
type hostFuncs struct {
	resolve, dial hostcall.Func
	calls         atomic.Uint64 // number of calls so far, for callKey
}

// maxHanging limits how many calls of a function in Config can hang at the same
// time. Beyond this limit, the function is not called until one of the calls
// returns.
const maxHanging = 1024

func newHostFuncs() hostFuncs {
	return hostFuncs{
		resolve: hostcall.Func{Name: "webpush.Config.Resolve", MaxHanging: maxHanging},
		dial:    hostcall.Func{Name: "webpush.Config.Dial", MaxHanging: maxHanging},
	}
}

// callKey returns a unique key for one call. Package hostcall makes only one
// call at a time for each key, but a call that hangs must not delay others
// here.
func (h *hostFuncs) callKey() string { return strconv.FormatUint(h.calls.Add(1), 36) }

func (p *Publisher) resolve(ctx context.Context, host string) ([]netip.Addr, error) {
	if a, err := netip.ParseAddr(host); err == nil {
		return []netip.Addr{a}, nil
	}
	if p.cfg.Resolve == nil {
		ctx, cancel := context.WithTimeout(ctx, resolveTimeout)
		defer cancel()
		return net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	}
	return hostcall.Ask(ctx, &p.host.resolve, p.host.callKey(),
		resolveTimeout, func(ctx context.Context) ([]netip.Addr, error) {
			return p.cfg.Resolve(ctx, host)
		})
}

var errNoConn = errors.New("webpush: Config.Dial returned neither a connection nor an error")

func (p *Publisher) connect(ctx context.Context, a netip.AddrPort) (net.Conn, error) {
	if p.cfg.Dial == nil {
		return netguard.Dial(ctx, a)
	}
	return hostcall.Ask(ctx, &p.host.dial, p.host.callKey(),
		dialTimeout, func(ctx context.Context) (net.Conn, error) {
			conn, err := p.cfg.Dial(ctx, a)
			switch {
			case err != nil:
				return nil, err
			case conn == nil:
				return nil, errNoConn
			case ctx.Err() != nil: // the caller no longer waits for the connection
				_ = conn.Close()
				return nil, ctx.Err()
			}
			return hostConn{conn, &p.host.dial}, nil
		})
}

// hostConn is a connection from Config.Dial. The HTTP client uses it from
// goroutines of its own, where a panic would end the program.
type hostConn struct {
	net.Conn
	f *hostcall.Func
}

func (c hostConn) Read(b []byte) (n int, err error) {
	err = c.f.Guard(func() (err error) {
		n, err = c.Conn.Read(b)
		return err
	})
	return n, err
}

func (c hostConn) Write(b []byte) (n int, err error) {
	err = c.f.Guard(func() (err error) {
		n, err = c.Conn.Write(b)
		return err
	})
	return n, err
}

func (c hostConn) Close() error { return c.f.Guard(c.Conn.Close) }

func (c hostConn) SetWriteDeadline(t time.Time) error {
	return c.f.Guard(func() error { return c.Conn.SetWriteDeadline(t) })
}
