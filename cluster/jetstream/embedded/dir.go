package embedded

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/xmpp-push/push/internal/system/filelock"
)

// This file protects a server's directory from starts that would damage it, or
// its cluster.

// lockDir locks a directory. Two servers that write the same files would
// destroy them.
func lockDir(dir string, until time.Time) (*os.File, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("embedded: Config.Dir: %w", err)
	}
	f, err := os.OpenFile(filepath.Join(dir, "push.lock"), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, fmt.Errorf("embedded: Config.Dir: %w", err)
	}
	for {
		ok, err := filelock.Try(f)
		switch {
		case err != nil:
			_ = f.Close()
			return nil, fmt.Errorf("embedded: Config.Dir: %w", err)
		case ok:
			return f, nil
		case time.Now().After(until):
			_ = f.Close()
			return nil, fmt.Errorf("embedded: Config.Dir %q is in use by another server; "+
				"stop that server, or use another directory", dir)
		}
		time.Sleep(20 * time.Millisecond) // the other server may be closing
	}
}

// aloneMark is the file that a single server leaves in the directory of a
// cluster. Such a start is allowed, so that the last disk can be rescued.
const aloneMark = "jetstream/$SYS/push.single"

// nameFile contains the name of the cluster's server that uses the directory.
// When NATS looks for a majority, it counts each name that it has ever seen. So
// after a start under another name, the cluster may not survive a failure.
const nameFile = "jetstream/push.name"

// formerName returns the content of nameFile, or "".
func formerName(dir string) string {
	name, _ := os.ReadFile(filepath.Join(dir, nameFile))
	return string(name)
}

// hasRunAlone reports whether dir has streams that a single server has used. A
// cluster deletes streams that it does not know (checkForOrphans in
// server/jetstream_cluster.go). If it knows a stream, it does not notice that
// this copy has changed.
func hasRunAlone(dir string) bool {
	exists := func(path string) bool {
		_, err := os.Stat(filepath.Join(dir, path))
		return !errors.Is(err, os.ErrNotExist)
	}
	// NATS itself reports a directory that is unreadable.
	streams, _ := os.ReadDir(filepath.Join(dir, "jetstream/$G/streams"))
	wasInCluster := exists("jetstream/$SYS/_js_") // see setupMetaGroup in that file
	return len(streams) > 0 && (!wasInCluster || exists(aloneMark))
}

// checkDir returns an error if a start in cfg.Dir would damage the cluster.
func (cfg Config) checkDir() error {
	if cfg.Cluster == "" {
		return nil
	}
	if hasRunAlone(cfg.Dir) {
		return fmt.Errorf("embedded: Config.Dir %q was used by a single server, "+
			"and a cluster would lose registrations; restore a backup into empty folders, "+
			`as "More or fewer servers" in docs/cluster.md describes`, cfg.Dir)
	}
	if name := formerName(cfg.Dir); name != "" && name != cfg.Node {
		return fmt.Errorf("embedded: Config.Dir %q belongs to the server %q, and "+
			"another name would damage the cluster; set Config.Node to that name, or, "+
			"if that name was a mistake, delete %s",
			cfg.Dir, name, filepath.Join(cfg.Dir, nameFile))
	}
	return nil
}

// markDir records for checkDir that a server has started in cfg.Dir. It ignores
// errors, because a full disk must not prevent the start.
func (cfg Config) markDir() {
	if cfg.Cluster == "" {
		// This fails in a directory that was never in a cluster, which needs no
		// mark.
		_ = os.WriteFile(filepath.Join(cfg.Dir, aloneMark), nil, 0o600)
		return
	}
	_ = os.Remove(filepath.Join(cfg.Dir, aloneMark))
	if formerName(cfg.Dir) == "" {
		_ = os.WriteFile(filepath.Join(cfg.Dir, nameFile), []byte(cfg.Node), 0o600)
	}
}
