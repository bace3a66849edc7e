package jetstream

import (
	"bufio"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nkeys"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push"
	"github.com/xmpp-push/push/cluster/jetstream/embedded"
	"github.com/xmpp-push/push/cluster/jetstream/internal/natstest"
	"github.com/xmpp-push/push/internal/test/double"
	"github.com/xmpp-push/push/internal/test/freeport"
	"github.com/xmpp-push/push/internal/test/testenv"
)

// This file tests Join with NATS servers of different configurations.

// TestJoinDifferentSettings checks that the first node determines the number of
// partitions and of copies. A node with other partitions cannot join. A node
// with other copies joins, and logs the difference.
func TestJoinDifferentSettings(t *testing.T) {
	t.Parallel()
	conn := restrictedConn(t)
	join(t, conn, "a", acceptAll)
	err := joinErr(t, time.Minute, conn, "b", func(c *Config) { c.Partitions = 16 })
	require.ErrorIs(t, err, ErrConfig)
	assert.ErrorContains(t, err, "number of partitions cannot be changed")

	var out double.Log
	require.NoError(t, joinErr(t, time.Minute, conn, "b", func(c *Config) {
		c.Replicas = 3
		c.Push.Logger = slog.New(slog.NewTextHandler(&out, nil))
	}))
	assert.Contains(t, out.String(), "copies=1 configured=3")
}

// TestJoinBadConnection checks that the error for an unsuitable connection
// differs from the error for an unavailable log.
func TestJoinBadConnection(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	c := dial(t, restrictedNATS(t, func(o *server.Options) { o.JetStream = false }))
	err := joinErr(t, 5*time.Second, c, "a") // Join tries until its time is up
	require.ErrorIs(t, err, ErrUnreachable)
	assert.ErrorContains(t, err, "NATS has no JetStream, or it is not ready")
	c.Close()
	err = joinErr(t, time.Minute, c, "a")
	require.ErrorIs(t, err, ErrConfig)
	assert.ErrorContains(t, err, "is closed")
}

// TestJoinUnusableStreams checks that Join returns an error at once if a stream
// or bucket in NATS has one of the cluster's names but belongs to something
// else, or was changed so that it would lose events. The error contains the
// name.
func TestJoinUnusableStreams(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	base := jetstream.StreamConfig{
		Name: "PUSH_LOG", Description: "events of push, partitions=8 version=1",
		Subjects: []string{"push.log.>"}, AllowDirect: true, Discard: jetstream.DiscardNew,
	}
	for name, c := range map[string]struct {
		change func(s *jetstream.StreamConfig)
		says   string
	}{
		"other application": {func(s *jetstream.StreamConfig) {
			s.Description, s.Subjects = "orders", []string{"orders.>"}
		}, "choose another Config.Name"},
		"other subjects": {func(s *jetstream.StreamConfig) {
			s.Subjects = []string{"push.log.1.>"}
		}, "has the subjects"},
		"overlap": {func(s *jetstream.StreamConfig) {
			s.Name, s.Subjects = "ALL", []string{"push.>"}
		}, `choose another Config.Name than "push"`},
		"maximum age": {func(s *jetstream.StreamConfig) {
			s.MaxAge = time.Hour
		}, "max_age is not 0"},
		"interest retention": {func(s *jetstream.StreamConfig) {
			s.Retention = jetstream.InterestPolicy
		}, "retention is not limits"},
		"discard old messages": {func(s *jetstream.StreamConfig) {
			s.Discard, s.MaxBytes = jetstream.DiscardOld, 1<<20
		}, "discard is not new"},
		"no direct access": {func(s *jetstream.StreamConfig) {
			s.AllowDirect = false
		}, "allow_direct is off"},
		"one message per subject": {func(s *jetstream.StreamConfig) {
			s.MaxMsgsPerSubject = 1
		}, "max_msgs_per_subject is set"},
		"message limit": {func(s *jetstream.StreamConfig) {
			s.MaxMsgs = 1000
		}, "max_msgs is set"},
		"memory storage": {func(s *jetstream.StreamConfig) {
			s.Storage = jetstream.MemoryStorage
		}, "storage is not file"},
		"async persistence": {func(s *jetstream.StreamConfig) {
			s.PersistMode = jetstream.AsyncPersistMode
		}, "persist_mode is async"},
		"small message size": {func(s *jetstream.StreamConfig) {
			s.MaxMsgSize = 1000
		}, "max_msg_size is less than a megabyte"},
		"purge denied": {func(s *jetstream.StreamConfig) {
			s.DenyPurge = true
		}, "deny_purge is on"},
		"subject transform": {func(s *jetstream.StreamConfig) {
			s.SubjectTransform = &jetstream.SubjectTransformConfig{
				Source: "push.log.>", Destination: "old.log.>",
			}
		}, "subject_transform is set"},
		"bucket with TTL": {func(s *jetstream.StreamConfig) {
			*s = jetstream.StreamConfig{
				Name: "KV_push_registrations", Subjects: []string{"$KV.push_registrations.>"},
				MaxMsgsPerSubject: 1, MaxAge: time.Hour, AllowDirect: true, AllowRollup: true,
				DenyDelete: true, Discard: jetstream.DiscardNew,
			}
		}, "KV_push_registrations has settings that would lose events"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			conn := newNATS(t)
			js := manage(t, conn)
			cfg := base
			c.change(&cfg)
			_, err := js.CreateStream(t.Context(), cfg)
			require.NoError(t, err)
			err = joinErr(t, 30*time.Second, conn, "a")
			require.ErrorIs(t, err, ErrConfig)
			assert.ErrorContains(t, err, c.says)
		})
	}
	t.Run("three copies of one server", func(t *testing.T) {
		t.Parallel()
		err := joinErr(t, 30*time.Second, restrictedConn(t), "a",
			func(c *Config) { c.Replicas = 3 })
		require.ErrorIs(t, err, ErrConfig)
		assert.ErrorContains(t, err, "Config.Replicas is 3, but NATS is a single server")
	})
}

func TestJoinOnAccountWithOneCopy(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	s := ownNATS(t, nil)
	tiers := map[string]server.JetStreamAccountLimits{"R1": {MaxStore: 100 << 20, MaxStreams: 10}}
	require.NoError(t, s.GlobalAccount().UpdateJetStreamLimits(tiers))
	conn := dial(t, s)
	assert.ErrorContains(t, joinErr(t, 8*time.Second, conn, "a"), "Config.Replicas")
	assert.NoError(t, joinErr(t, time.Minute, conn, "a", func(c *Config) { c.Replicas = 1 }))
}

// TestJoinWaitsForThirdServer starts the first node of a cluster while one of
// three servers is missing. The node does not create a log with fewer copies,
// but waits and logs the reason.
func TestJoinWaitsForThirdServer(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	addrs := freeAddrs(3)
	run := func(i int) *embedded.Server {
		return start(t, embedded.Config{
			Node: fmt.Sprint("s", i), Cluster: addrs[i],
			Routes: slices.Delete(slices.Clone(addrs), i, i+1), Secret: "s3cret",
		})
	}
	srv := run(0)
	run(1)
	var out double.Log
	joined := make(chan error, 1)
	go func() {
		joined <- joinErr(t, 2*time.Minute, srv.Conn(), "a", func(c *Config) {
			c.Push.Logger = slog.New(slog.NewTextHandler(&out, nil))
		})
	}()
	require.Eventually(t, func() bool {
		return strings.Contains(out.String(), "fewer than 3 servers")
	}, time.Minute, 50*time.Millisecond, "%s", &out)
	run(2)
	require.NoError(t, <-joined)
	assert.Equal(t, 3, logOf(t, srv.Conn()).CachedInfo().Config.Replicas)
}

// TestJoinUnsuitableServer checks that Join returns an error at once if NATS
// lacks something. The error says what to change.
func TestJoinUnsuitableServer(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	err := joinErr(t, 20*time.Second,
		dial(t, restrictedNATS(t, func(o *server.Options) { o.MaxPayload = 256 << 10 })), "a")
	require.ErrorIs(t, err, ErrConfig)
	assert.ErrorContains(t, err, "change max_payload")
	err = joinErr(t, 20*time.Second, start(t, embedded.Config{MaxBytes: 4 << 20}).Conn(), "a")
	require.ErrorIs(t, err, ErrConfig)
	assert.ErrorContains(t, err, "the minimum is 16777216")
	err = joinErr(t, 20*time.Second, dial(t, earlier(t, restrictedNATS(t, nil), "2.10.29")), "a")
	require.ErrorIs(t, err, ErrConfig)
	assert.ErrorContains(t, err, "the version of NATS is 2.10.29; nodes need 2.11 or later")
}

// TestJoinBeforeServerStarts joins before NATS is running. A server that lacks
// something must be refused then too. The log must contain warnings about the
// options of the connection: it gives up after a while, has no echo, and can
// block for a minute.
func TestJoinBeforeServerStarts(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	addr := freeport.Addr()
	conn, err := nats.Connect(addr.String(), nats.RetryOnFailedConnect(true), nats.NoEcho(),
		nats.ReconnectWait(10*time.Millisecond), nats.MaxReconnects(1e6), nats.Timeout(time.Minute))
	require.NoError(t, err)
	t.Cleanup(conn.Close)
	var said strings.Builder
	joined := make(chan error, 1)
	go func() {
		joined <- joinErr(t, 2*time.Minute, conn, "a", func(c *Config) {
			c.Push.Logger = slog.New(slog.NewTextHandler(&said, nil))
		})
	}()
	time.Sleep(200 * time.Millisecond)
	restrictedNATS(t, func(o *server.Options) { o.Port, o.MaxPayload = addr.Port, 256<<10 })
	err = <-joined
	require.ErrorIs(t, err, ErrConfig)
	require.ErrorContains(t, err, "change max_payload")
	assert.Contains(t, said.String(), "nats.MaxReconnects(-1)")
	assert.Contains(t, said.String(), "NoEcho")
	assert.Contains(t, said.String(), "nats.FlusherTimeout")
}

// earlier makes a server claim to be of an earlier version. The server tells
// its version to each client that connects, and repeats it.
func earlier(t *testing.T, s *server.Server, version string) clientURL {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { _ = l.Close() })
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			d, err := net.Dial("tcp", s.Addr().String())
			if err != nil {
				_ = c.Close()
				continue
			}
			go func() {
				r := bufio.NewReader(d)
				for line, err := r.ReadString('\n'); err == nil; line, err = r.ReadString('\n') {
					_, _ = io.WriteString(c, strings.Replace(line, `"version":"`+server.VERSION,
						`"version":"`+version, 1))
				}
				_ = c.Close()
			}()
			go func() {
				_, _ = io.Copy(d, c)
				_ = d.Close()
			}()
		}
	}()
	return clientURL("nats://" + l.Addr().String())
}

func TestShortDuplicateWindow(t *testing.T) {
	t.Parallel()
	s := restrictedNATS(t, func(o *server.Options) {
		o.JetStreamLimits.Duplicates = 500 * time.Millisecond
	})
	assert.NoError(t, joinErr(t, time.Minute, dial(t, s), "a"))
}

// works checks that two nodes can do everything that nodes need: announce and
// remove registrations, answer requests, hand over partitions, and publish.
func works(t *testing.T, connect func() *nats.Conn, change ...func(*Config)) {
	t.Helper()
	svc := new(double.Publisher)
	change = append(change, func(c *Config) { c.SnapshotEvery = 5 })
	a, b := join(t, connect(), "a", svc, change...), join(t, connect(), "b", svc, change...)
	for _, end := range []push.Event{
		disable(juliet),
		push.AffiliationNone{Account: juliet, Key: phone},
		push.AccountRemoved{Account: juliet},
	} {
		handle(t, a, enable(juliet))
		handle(t, a, end)
	}
	logIn(t, a)
	for i := range 10 {
		handle(t, b, message(string(rune('a'+i))))
	}
	handle(t, a, push.SessionClose{Session: session("s1")})
	handle(t, b, message("m2"))
	awaitSent(t, svc, 1)
	for _, n := range []*Node{a, b} {
		st, err := n.Inspect(t.Context(), juliet)
		require.NoError(t, err)
		assert.Len(t, st.Registrations, 1)
	}
	require.Eventually(t, func() bool {
		return a.Status().Snapshots+b.Status().Snapshots > 0
	}, time.Minute, 20*time.Millisecond)
	require.NoError(t, a.Close(t.Context()))
	handle(t, b, message("m3"))
	awaitSent(t, svc, 2)
}

// configured starts a server with the configuration in cluster.md. changes
// are pairs of an old and a new text.
func configured(t *testing.T, changes ...string) *server.Server {
	t.Helper()
	return ownNATS(t, func(o *server.Options) { natstest.Permit(t, o, guide, changes...) })
}

// guideUser returns the NATS user that cluster.md configures.
func guideUser(t *testing.T) *server.User {
	t.Helper()
	var o server.Options
	natstest.Permit(t, &o, guide)
	return o.Users[0]
}

// TestPermissions checks that the permissions in cluster.md are sufficient.
func TestPermissions(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	user := nats.UserInfo("push", "s3cret")
	t.Run("three replicas", func(t *testing.T) {
		t.Parallel()
		servers := threeServers(t)
		next := 0
		works(t, func() *nats.Conn {
			next++
			return dial(t, servers[next%len(servers)], user)
		}, func(c *Config) { c.Replicas = 3 })
	})
	t.Run("own inboxes", func(t *testing.T) {
		t.Parallel()
		s := configured(t, "_INBOX.>", "_INBOX_push.>")
		natstest.FailOnRefusal(t, s)
		works(t, func() *nats.Conn {
			return dial(t, s, user, nats.CustomInboxPrefix("_INBOX_push"))
		})
	})
	// The user must not change this log, so nodes announce events themselves.
	t.Run("log of an older version", func(t *testing.T) {
		t.Parallel()
		s := configured(t, "users = [", "users = [ { user: admin, password: s3cret },")
		natstest.FailOnRefusal(t, s, "STREAM.UPDATE.PUSH_LOG")
		admin := dial(t, s, nats.UserInfo("admin", "s3cret"))
		require.NoError(t, join(t, admin, "a", acceptAll).Close(t.Context()))
		asBefore(t, admin)
		conn := dial(t, s, user)
		works(t, func() *nats.Conn { return conn })
		require.Eventually(t, func() bool {
			return conn.LastError() != nil
		}, time.Minute, 10*time.Millisecond)
		join(t, conn, "c", acceptAll)
		assert.Nil(t, logOf(t, admin).CachedInfo().Config.RePublish)
	})
}

// TestDomain uses JetStream in a domain, with the permissions of cluster.md.
func TestDomain(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	const snapshots = "$JS.hub.API.$KV.push_snapshots."
	const registrations = "$JS.hub.API.$KV.push_registrations."
	inHub := func(c *Config) { c.Domain = "hub" }
	t.Run("inside", func(t *testing.T) {
		t.Parallel()
		s := restrictedNATS(t, func(o *server.Options) { o.JetStreamDomain = "hub" })
		works(t, func() *nats.Conn { return dial(t, s) }, inHub)
	})
	t.Run("outside", func(t *testing.T) {
		t.Parallel()
		s := leafOfHub(t, fmt.Sprintf(`"%s>", "%s>",`, snapshots, registrations))
		natstest.FailOnRefusal(t, s)
		works(t, func() *nats.Conn { return dial(t, s) }, inHub)
	})
	t.Run("outside without the buckets", func(t *testing.T) {
		t.Parallel()
		err := joinErr(t, time.Minute, dial(t, leafOfHub(t, ""), ignoreErrors), "a", inHub)
		require.ErrorIs(t, err, ErrConfig)
		assert.ErrorContains(t, err, snapshots)
		assert.ErrorContains(t, err, registrations)
	})
}

// ignoreErrors keeps a connection from printing the errors that a test expects.
var ignoreErrors = nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {})

// leafOfHub starts a server with JetStream in the domain hub, and returns its
// leaf node. That permits the domain's API, and the subjects in more.
func leafOfHub(t *testing.T, more string) *server.Server {
	hub := ownNATS(t, func(o *server.Options) {
		o.JetStreamDomain = "hub"
		o.LeafNode.Host = "127.0.0.1"
		o.LeafNode.Port = server.RANDOM_PORT
	})
	info, err := hub.Varz(nil)
	require.NoError(t, err)
	remote := &url.URL{Scheme: "nats", Host: "127.0.0.1:" + strconv.Itoa(info.LeafNode.Port)}
	leaf := ownNATS(t, func(o *server.Options) {
		natstest.Permit(t, o, guide,
			"$JS.API.", "$JS.hub.API.", "publish: [", "publish: ["+more)
		o.JetStream = false
		o.ServerName = "leaf"
		o.LeafNode.Remotes = []*server.RemoteLeafOpts{{URLs: []*url.URL{remote}}}
	})
	require.Eventually(t, func() bool {
		return leaf.NumLeafNodes() == 1
	}, time.Minute, 10*time.Millisecond)
	return leaf
}

// The error for an unreadable key of a node says to delete the key.
func TestJoinAfterKeyWasDeleted(t *testing.T) {
	t.Parallel()
	conn := restrictedConn(t)
	require.NoError(t, joinErr(t, time.Minute, conn, "a"))
	bucket, err := manage(t, conn).KeyValue(t.Context(), "push_snapshots")
	require.NoError(t, err)
	_, err = bucket.PutString(t.Context(), currentKey("a"), "damaged")
	require.NoError(t, err)
	require.ErrorContains(t, joinErr(t, time.Minute, conn, "a"), "delete the key")
	require.NoError(t, bucket.Delete(t.Context(), currentKey("a")))
	assert.NoError(t, joinErr(t, time.Minute, conn, "a"), "after nats kv del")
	require.NoError(t, bucket.Purge(t.Context(), currentKey("a")))
	assert.NoError(t, joinErr(t, time.Minute, conn, "a"), "after nats kv purge")
}

// TestCredentials connects with credentials over TLS. The account requires a
// limit for each stream.
func TestCredentials(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	cert := double.Certificate("nats.example")
	roots := x509.NewCertPool()
	roots.AddCert(cert.Leaf)
	secure := &tls.Config{RootCAs: roots, ServerName: "nats.example"}
	key := func(make func() (nkeys.KeyPair, error)) (nkeys.KeyPair, string) {
		k, err := make()
		require.NoError(t, err)
		public, err := k.PublicKey()
		require.NoError(t, err)
		return k, public
	}
	operator, operatorID := key(nkeys.CreateOperator)
	account, accountID := key(nkeys.CreateAccount)
	user, userID := key(nkeys.CreateUser)
	_, systemID := key(nkeys.CreateAccount)
	op := jwt.NewOperatorClaims(operatorID)
	claims := jwt.NewAccountClaims(accountID)
	claims.Limits.JetStreamLimits = jwt.JetStreamLimits{
		DiskStorage: 1 << 30, Streams: -1, Consumer: -1, MaxBytesRequired: true,
	}
	token, err := claims.Encode(operator)
	require.NoError(t, err)
	system, err := jwt.NewAccountClaims(systemID).Encode(operator)
	require.NoError(t, err)
	accounts := &server.MemAccResolver{}
	require.NoError(t, accounts.Store(accountID, token))
	require.NoError(t, accounts.Store(systemID, system))
	s := ownNATS(t, func(o *server.Options) {
		o.TrustedOperators, o.AccountResolver, o.SystemAccount = []*jwt.OperatorClaims{op},
			accounts, systemID
		o.TLS, o.TLSConfig = true, &tls.Config{Certificates: []tls.Certificate{cert}}
	})
	natstest.FailOnRefusal(t, s)
	rights := guideUser(t).Permissions
	userClaims := jwt.NewUserClaims(userID)
	userClaims.Pub.Allow = rights.Publish.Allow
	userClaims.Sub.Allow = rights.Subscribe.Allow
	userClaims.Resp = &jwt.ResponsePermission{MaxMsgs: rights.Response.MaxMsgs}
	userToken, err := userClaims.Encode(account)
	require.NoError(t, err)
	seed, err := user.Seed()
	require.NoError(t, err)
	creds, err := jwt.FormatUserConfig(userToken, seed)
	require.NoError(t, err)
	file := filepath.Join(t.TempDir(), "push.creds")
	require.NoError(t, os.WriteFile(file, creds, 0o600))
	var conn *nats.Conn
	works(t, func() *nats.Conn {
		conn = dial(t, s, nats.UserCredentials(file), nats.Secure(secure))
		return conn
	})
	assert.EqualValues(t, 1<<29, logOf(t, conn).CachedInfo().Config.MaxBytes)
}

// TestJoinMissingPermission checks that Join names each right that
// cluster.md lists, if the user of the connection only lacks this one.
func TestJoinMissingPermission(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	page, err := os.ReadFile(guide)
	require.NoError(t, err)
	_, text, _ := strings.Cut(string(page), "publish: [")
	text, _, _ = strings.Cut(text, "]")
	rights := regexp.MustCompile(`"[^"]+"`).FindAllString(text, -1)
	require.NotEmpty(t, rights)
	for _, right := range append(rights, `"_INBOX.>"`) {
		t.Run(strings.Trim(right, `"`), func(t *testing.T) {
			t.Parallel()
			s := configured(t, right, `"none"`)
			err := joinErr(t, time.Minute, dial(t, s, nats.UserInfo("push", "s3cret"),
				nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {})), "a")
			require.ErrorIs(t, err, ErrConfig)
			assert.ErrorContains(t, err, strings.TrimSuffix(strings.Trim(right, `"`), ">"))
		})
	}
}

// refuser is a server.Authentication that can refuse all logins.
type refuser struct {
	user    *server.User // of the logins that it accepts
	refuses atomic.Bool
	refused atomic.Int32
}

func (r *refuser) Check(c server.ClientAuthentication) bool {
	if r.refuses.Load() {
		r.refused.Add(1)
		return false
	}
	c.RegisterUser(r.user)
	return true
}

// TestLoginRefusedBriefly lets NATS refuse a node for a while, as during a
// change of passwords.
func TestLoginRefusedBriefly(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	logins := refuser{user: guideUser(t)}
	s := ownNATS(t, func(o *server.Options) { o.CustomClientAuthentication = &logins })
	natstest.FailOnRefusal(t, s)
	conn := dial(t, s, nats.ReconnectWait(10*time.Millisecond),
		nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))
	var log double.Log
	n := join(t, conn, "a", acceptAll, func(c *Config) {
		c.Push.Logger = slog.New(slog.NewTextHandler(&log, nil))
	})
	logins.refuses.Store(true)
	require.NoError(t, conn.ForceReconnect())
	require.Eventually(t, func() bool {
		return logins.refused.Load() > 3 || conn.IsClosed()
	}, time.Minute, 10*time.Millisecond)
	require.False(t, conn.IsClosed())
	require.Eventually(t, func() bool {
		return strings.Contains(strings.ToLower(log.String()), "authorization violation")
	}, time.Minute, 10*time.Millisecond, "the log does not name the cause")
	logins.refuses.Store(false)
	handle(t, n, enable(juliet))
}
