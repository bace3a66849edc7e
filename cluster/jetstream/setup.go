package jetstream

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/xmpp-push/push/cluster/jetstream/internal/partition"
	"github.com/xmpp-push/push/cluster/jetstream/internal/timing"
)

// This file contains the steps of Join that need NATS. They create the streams,
// and check existing streams and the permissions.

// setUp creates the streams that do not exist yet, and checks the others.
func (n *Node) setUp(ctx context.Context) error {
	n.checkConnection()
	if err := n.retry(ctx, "the stream "+n.names.stream, n.openLog); err != nil {
		return err
	}
	info := n.stream.CachedInfo()
	if err := n.checkLog(&info.Config); err != nil {
		return err
	}
	n.registrations.logCreated = info.Created
	n.checkRepublish(&info.Config)
	n.replicas = info.Config.Replicas
	if n.replicas > 1 {
		n.appender.interval = groupEvery
	}
	if n.cfg.Replicas != 0 && n.cfg.Replicas != n.replicas {
		const text = "Config.Replicas is ignored, " +
			"because the cluster was created with another number of copies"
		n.log.say(slog.LevelWarn, text, "copies", n.replicas, "configured", n.cfg.Replicas)
	}
	var err error
	n.snaps, n.snapsStream, err = n.bucket(ctx, n.names.snaps, "states of partitions")
	if err != nil {
		return err
	}
	// Join needs no further description of this bucket. Until one arrives, its
	// replicas count as late.
	n.copies.check(n.snapsStream.CachedInfo(), n.started, &n.log)
	n.regs, _, err = n.bucket(ctx, n.names.regs, "accounts with registrations")
	if err != nil {
		return err
	}
	err = n.retry(ctx, "an answer about the permissions of the user", n.checkPermissions)
	if err != nil {
		return err
	}
	if err := n.retry(ctx, "the limits of the account", n.checkLimits); err != nil {
		return err
	}
	return n.readVersion(ctx)
}

// checkServer returns an error if NATS lacks something that nodes need. Without
// a connection, it returns nil.
func (s *streams) checkServer() error {
	if has := s.conn.MaxPayload(); has > 0 && has < minPayload {
		return fmt.Errorf("%w: NATS accepts messages of up to %d bytes, and nodes need %d; "+
			"change max_payload in its configuration", ErrConfig, has, minPayload)
	}
	var major, minor int
	version := s.conn.ConnectedServerVersion()
	_, err := fmt.Sscanf(strings.TrimPrefix(version, "v"), "%d.%d", &major, &minor)
	if err == nil && (major < 2 || major == 2 && minor < 11) {
		return fmt.Errorf("%w: the version of NATS is %s; nodes need 2.11 or later, "+
			"which can return several messages at once", ErrConfig, version)
	}
	return nil
}

// logConfig returns the settings of the log, with the given number of copies.
func (n *Node) logConfig(replicas int) jetstream.StreamConfig {
	// The description contains the format version of the streams. Each message
	// contains its own format version.
	fixed := fmt.Sprintf("partitions=%d version=%d", n.cfg.Partitions, partition.First)
	return jetstream.StreamConfig{
		Name:        n.names.stream,
		Description: descriptionPrefix + fixed,
		Subjects:    []string{n.names.prefix + ".log.>"},
		Replicas:    replicas,
		Storage:     jetstream.FileStorage,
		Retention:   jetstream.LimitsPolicy,
		Discard:     jetstream.DiscardNew,
		MaxMsgSize:  8 << 20,
		AllowDirect: true,
		RePublish:   n.republish(),
	}
}

// openLog sets n.stream. It creates the log if necessary.
func (n *Node) openLog(ctx context.Context) (err error) {
	n.stream, err = n.js.Stream(ctx, n.names.stream) // waits for the connection
	if unfit := n.checkServer(); unfit != nil {
		return unfit
	}
	if !errors.Is(err, jetstream.ErrStreamNotFound) {
		return err
	}
	replicas := cmp.Or(n.cfg.Replicas, 3)
	n.stream, err = n.createLog(ctx, replicas)
	if n.cfg.Replicas == 0 && apiError(err) == oneServer {
		n.stream, err = n.createLog(ctx, 1)
	}
	return n.explainCreate(err, replicas)
}

// createLog creates the log. If the account in NATS requires a limit, the log
// gets half of the storage.
//
// If the account has no limit, the log gets one too. Nodes cannot read the
// limit of a server (max_file_store), and a server that has reached it stops
// replicating, so that nothing can be deleted any more (outOfResources in
// server/raft.go). But NATS refuses to create a stream whose limit exceeds its
// storage. So createLog tries smaller and smaller limits.
func (n *Node) createLog(ctx context.Context, replicas int) (jetstream.Stream, error) {
	cfg := n.logConfig(replicas)
	info, err := n.js.AccountInfo(ctx)
	if isTimeout(err) {
		return nil, err
	}
	if err == nil && len(info.Tiers) == 0 && info.Limits.MaxStore <= 0 &&
		info.Limits.StoreMaxStreamBytes <= 0 {
		for cfg.MaxBytes = maxLog; cfg.MaxBytes >= minStore; cfg.MaxBytes /= 2 {
			s, err := n.js.CreateStream(ctx, cfg)
			// With several servers, the code of the error is noPeers.
			if err == nil || !strings.Contains(err.Error(), "insufficient storage") {
				return s, err
			}
		}
		cfg.MaxBytes = 0
	}
	return n.createStream(ctx, cfg, 2)
}

// createStream creates a stream. If NATS requires a limit, the stream gets the
// account's storage divided by the given divisor.
func (s *streams) createStream(ctx context.Context, cfg jetstream.StreamConfig,
	divisor int64) (jetstream.Stream, error) {
	stream, err := s.js.CreateStream(ctx, cfg)
	if apiError(err) != boundRequired {
		return stream, err
	}
	if cfg.MaxBytes, err = s.streamLimit(ctx, cfg.Replicas, divisor); err != nil {
		return nil, err
	}
	return s.js.CreateStream(ctx, cfg)
}

// checkLog returns an error if this node cannot use a stream as its log.
func (n *Node) checkLog(has *jetstream.StreamConfig) error {
	want := n.logConfig(has.Replicas)
	switch {
	case !strings.HasPrefix(has.Description, descriptionPrefix):
		return fmt.Errorf("%w: the stream %s exists and does not belong to a push cluster "+
			"(its description is %q); choose another Config.Name",
			ErrConfig, has.Name, has.Description)
	case has.Description != want.Description:
		return fmt.Errorf("%w: the cluster was created with %q, and this node has %q; "+
			"the number of partitions cannot be changed",
			ErrConfig, has.Description, want.Description)
	case !slices.Equal(has.Subjects, want.Subjects):
		return fmt.Errorf("%w: the stream %s has the subjects %q instead of %q",
			ErrConfig, has.Name, has.Subjects, want.Subjects)
	}
	return checkStream(has)
}

// descriptionPrefix is the beginning of the log's description. It shows that
// the stream belongs to a cluster.
const descriptionPrefix = "events of push, "

// Error codes of JetStream.
const (
	boundRequired = 10113 // the account requires max_bytes for each stream
	oneServer     = 10074 // several replicas requested from a single server
	noPeers       = 10005 // fewer servers than replicas
	overlap       = 10065 // another stream has the same subjects
	invalid       = 10052
	noTier        = 10120 // the account has no limits for this number of replicas
	maxStreams    = 10027
	noResources   = 10023
	noStorage     = 10047
	noMemory      = 10028
	accountFull   = 10002 // the account's storage has no room for a message
	unavailable   = 10008 // no leader
	// inProcess means that another message for the subject is being appended.
	// Its append may never end.
	inProcess = 10164
)

// apiError returns the JetStream error code of err, or 0.
func apiError(err error) int {
	if api, ok := errors.AsType[*jetstream.APIError](err); ok {
		return int(api.ErrorCode)
	}
	return 0
}

// explainCreate explains an error from the creation of a stream with r
// replicas.
func (n *Node) explainCreate(err error, r int) error {
	switch apiError(err) {
	case oneServer:
		return fmt.Errorf("%w: Config.Replicas is %d, but NATS is a single server: %w",
			ErrConfig, r, err)
	case noPeers:
		return fmt.Errorf("NATS has fewer than %d servers that can store the stream; "+
			"start the others, or set Config.Replicas to 1: %w", r, err)
	case noTier:
		return fmt.Errorf("the account in NATS allows no stream with %d copies; "+
			"change the account, or Config.Replicas: %w", r, err)
	case overlap:
		return fmt.Errorf("%w: another stream in NATS has the subjects of this cluster; "+
			"choose another Config.Name than %q: %w", ErrConfig, n.cfg.Name, err)
	case invalid, maxStreams:
		return fmt.Errorf("%w: NATS refuses to create the stream: %w", ErrConfig, err)
	case noResources, noStorage, noMemory:
		return fmt.Errorf("NATS has too little storage or memory: %w", err)
	}
	return err
}

// checkStream returns an error if the settings of a stream would lose messages,
// or prevent nodes from reading or deleting them.
func checkStream(c *jetstream.StreamConfig) error {
	var wrong []string
	say := func(is bool, what string) {
		if is {
			wrong = append(wrong, what)
		}
	}
	say(c.MaxAge != 0, "max_age is not 0: pending events would be lost")
	say(c.Storage != jetstream.FileStorage,
		"storage is not file: everything would be lost when the servers stop")
	say(c.PersistMode != jetstream.DefaultPersistMode,
		"persist_mode is async: the latest events would be lost when a server stops")
	say(c.MaxMsgsPerSubject > 0 && !strings.HasPrefix(c.Name, "KV_"),
		"max_msgs_per_subject is set: older events would be lost")
	say(c.MaxMsgs > 0, "max_msgs is set: at the limit, the stream would accept no events")
	say(c.MaxMsgSize > 0 && c.MaxMsgSize < minPayload,
		"max_msg_size is less than a megabyte: large events would be refused")
	say(c.SubjectTransform != nil, "subject_transform is set: nodes would not find their messages")
	say(c.Retention != jetstream.LimitsPolicy,
		"retention is not limits: events would be deleted after they were read")
	say(c.Discard != jetstream.DiscardNew,
		"discard is not new: at a limit, the oldest events would be lost")
	say(!c.AllowDirect, "allow_direct is off: nodes could not read the stream")
	say(c.DenyPurge, "deny_purge is on: the stream would grow without limit")
	say(c.Sealed || c.NoAck || c.Mirror != nil || len(c.Sources) > 0,
		"the stream is sealed, has no acknowledgements, or copies another stream")
	if wrong == nil {
		return nil
	}
	return fmt.Errorf("%w: the stream %s has settings that would lose events: %s; "+
		"change them with `nats stream edit`", ErrConfig, c.Name, strings.Join(wrong, "; "))
}

// bucket returns a bucket and its stream. If the bucket does not exist, the
// method creates it.
func (n *Node) bucket(ctx context.Context,
	name, description string) (kv jetstream.KeyValue, s jetstream.Stream, err error) {
	err = n.retry(ctx, "the bucket "+name, func(ctx context.Context) (err error) {
		s, err = n.js.Stream(ctx, "KV_"+name)
		if errors.Is(err, jetstream.ErrStreamNotFound) {
			s, err = n.createStream(ctx, n.bucketConfig(name, description), 5)
			err = n.explainCreate(err, n.replicas)
		}
		if err != nil {
			return err
		}
		if kv, err = n.js.KeyValue(ctx, name); err != nil {
			return err
		}
		return checkStream(&s.CachedInfo().Config)
	})
	return kv, s, err
}

// bucketConfig returns the settings of a bucket's stream, as CreateKeyValue
// chooses them. That method also asks for a duplicate window of two minutes,
// which a server with a lower limit refuses.
func (s *streams) bucketConfig(name, description string) jetstream.StreamConfig {
	return jetstream.StreamConfig{
		Name:              "KV_" + name,
		Description:       description,
		Subjects:          []string{"$KV." + name + ".>"},
		Replicas:          s.replicas,
		MaxMsgsPerSubject: 1,
		Discard:           jetstream.DiscardNew,
		AllowDirect:       true,
		AllowRollup:       true,
		DenyDelete:        true,
	}
}

// checkPermissions returns an error that lists the permissions that the user of
// the connection lacks. If a permission is missing, NATS does not reply to the
// request. Without this check, a node would only see timeouts, some of them
// hours later.
//
// The streams must exist. checkPermissions does not change them.
func (s *streams) checkPermissions(ctx context.Context) error {
	type request struct {
		subject string
		data    []byte
	}
	names := s.names
	get := []byte(`{"last_by_subj":"` + names.prefix + `.nothing"}`)
	purge := []byte(`{"filter":"` + names.prefix + `.nothing"}`)
	all := []string{names.stream, "KV_" + names.snaps, "KV_" + names.regs}
	requests := []request{
		{names.events(0), nil},
		{"$KV." + names.snaps + ".nothing", nil},
		{"$KV." + names.regs + ".nothing", nil},
	}
	// With a domain, nats.go writes keys through its API (kvs.useJSPfx). A
	// server in that domain removes the prefix before it checks permissions.
	if s.js.Options().Domain != "" {
		for _, bucket := range []string{names.snaps, names.regs} {
			requests = append(requests, request{subject: names.api + "$KV." + bucket + ".nothing"})
		}
	}
	for _, api := range []string{"STREAM.MSG.GET.", "DIRECT.GET."} {
		for _, stream := range all {
			requests = append(requests, request{names.api + api + stream, get})
		}
	}
	for _, stream := range []string{names.stream, "KV_" + names.snaps} {
		requests = append(requests, request{names.api + "STREAM.PURGE." + stream, purge})
	}
	conn := s.conn
	var missing []string
	for _, ask := range requests {
		msg := nats.NewMsg(ask.subject)
		msg.Data = ask.data
		if ask.data == nil { // the stream rejects this message
			msg.Header.Set("Nats-Expected-Stream", "nothing")
		}
		before := conn.LastError()
		if err := conn.PublishMsg(msg); err != nil {
			return fmt.Errorf("jetstream: %w", err)
		}
		// NATS reports a missing permission before it replies to the flush.
		if err := conn.FlushWithContext(ctx); err != nil {
			return fmt.Errorf("jetstream: %w", err)
		}
		err := conn.LastError()
		if err == before || !errors.Is(err, nats.ErrPermissionViolation) {
			continue
		}
		quoted := `"` + ask.subject + `"`
		if strings.Contains(strings.ToLower(err.Error()), strings.ToLower(quoted)) {
			missing = append(missing, ask.subject)
		}
	}
	if missing == nil {
		return nil
	}
	return fmt.Errorf("%w: the user of Config.Conn may not publish to %s; "+
		"docs/cluster.md lists all permissions that a node needs",
		ErrConfig, strings.Join(missing, ", "))
}

// permissionError returns an error if the user of the connection lacks a
// permission that a node needs. NATS reports this as an error of the
// connection, and never replies to the request itself.
func (s *streams) permissionError() error {
	err := s.conn.LastError()
	// Ignore a missing permission to update streams. Only enableRepublish needs
	// it, and the cluster also works without republishing.
	if !errors.Is(err, nats.ErrPermissionViolation) ||
		strings.Contains(err.Error(), ".STREAM.UPDATE.") {
		return nil
	}
	inbox, _, _ := strings.Cut(s.conn.NewInbox(), ".")
	prefix := s.names.prefix
	for _, ours := range []string{s.names.api, prefix + ".", "$KV." + prefix + "_", inbox} {
		if strings.Contains(strings.ToLower(err.Error()), `"`+strings.ToLower(ours)) {
			return fmt.Errorf("%w: the user of Config.Conn lacks a permission: %w; "+
				"docs/cluster.md lists all that a node needs", ErrConfig, err)
		}
	}
	return nil // the error is about subjects that only the host uses
}

// The timeout for a reply from JetStream starts short and grows with each
// request that gets no reply. If a leader has died, it never replies, and the
// request must be repeated soon. But if a server is busy, it replies late, and
// a short timeout would always end before the reply.

// responseTimeout returns the timeout for the next request after a number of
// consecutive timeouts.
func responseTimeout(missed timeouts) time.Duration {
	return min(timing.Response<<min(max(missed-2, 0), 8), timing.ResponseLongest)
}

// timeouts counts consecutive timeouts.
type timeouts int

// count records the result of a request.
func (t *timeouts) count(err error) {
	if isTimeout(err) {
		*t++
	} else {
		*t = 0
	}
}

// isTimeout reports whether err is a timeout.
func isTimeout(err error) bool {
	return errors.Is(err, context.DeadlineExceeded) || errors.Is(err, nats.ErrTimeout)
}

// logEvery is the interval at which Join logs what it is waiting for.
const logEvery = 5 * time.Second

// retry calls f until it succeeds or ctx is done. This is necessary because a
// server can reply late, or not at all, just after its start. Meanwhile, retry
// logs what it is waiting for. If another attempt cannot help, for example
// because the Config is invalid, retry returns the error at once.
func (n *Node) retry(ctx context.Context, what string, f func(ctx context.Context) error) error {
	began := time.Now()
	said := began
	var missed timeouts
	// cause is the latest error that is not a timeout. Such an error says more
	// than a timeout.
	var cause error
	var causeAt time.Time
	for {
		try, cancel := context.WithTimeout(ctx, responseTimeout(missed))
		err := f(try)
		cancel()
		if err != nil && !isTimeout(err) {
			cause = err
			causeAt = time.Now()
		}
		if err == nil || isPermanent(err) {
			return err
		}
		if denied := n.permissionError(); denied != nil {
			return denied
		}
		if n.conn.IsClosed() {
			err = cmp.Or(n.conn.LastError(), err)
			return fmt.Errorf("%w: Config.Conn is closed: %w", ErrConfig, err)
		}
		missed.count(err)
		if cause != nil && time.Since(causeAt) < 2*logEvery {
			err = cause
		}
		if time.Since(said) >= logEvery {
			said = time.Now()
			n.log.say(slog.LevelWarn, "not joined yet", "waits_for", what,
				"since", time.Since(began).Round(time.Second), "error", n.explain(err))
		}
		if !sleep(ctx, 100*time.Millisecond) {
			return fmt.Errorf("%w: waited %v for %s: %w", ErrUnreachable,
				time.Since(began).Round(100*time.Millisecond), what, n.explain(err))
		}
	}
}

// isPermanent reports whether another attempt to join would fail in the same
// way.
func isPermanent(err error) bool {
	return errors.Is(err, ErrVersion) || errors.Is(err, ErrConfig) || errors.Is(err, ErrName)
}

// explain adds the likely cause to an error.
func (n *Node) explain(err error) error {
	switch last := n.conn.LastError(); {
	case errors.Is(err, nats.ErrNoResponders) && n.cfg.Domain != "":
		return fmt.Errorf("NATS has no JetStream in the domain %q of Config.Domain, "+
			"or it is not ready: %w", n.cfg.Domain, err)
	case errors.Is(err, nats.ErrNoResponders):
		return fmt.Errorf("NATS has no JetStream, or it is not ready: %w", err)
	// NATS reports missing permissions as an error of the connection.
	case last != nil:
		return fmt.Errorf("%w; last error of the connection: %w", err, last)
	case (isTimeout(err) || apiError(err) == unavailable) && n.conn.IsConnected():
		return fmt.Errorf("%w: NATS is connected, but no leader answers; check that more than "+
			"half of its servers are running, can reach each other, and are not overloaded", err)
	case !n.conn.IsConnected():
		return fmt.Errorf("%w: there is no connection to NATS", err)
	default:
		return err
	}
}
