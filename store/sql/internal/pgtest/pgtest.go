// Package pgtest runs a PostgreSQL server for tests, in a temporary directory
// and on a free port.
package pgtest

import (
	"bufio"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"github.com/xmpp-push/push/internal/test/freeport"
	"github.com/xmpp-push/push/internal/test/testenv"
)

// Server is a PostgreSQL server without passwords. It is not safe for
// simultaneous use.
type Server struct {
	// URL is the address of the database. It stays the same when the server is
	// started again.
	URL string
	// Dir contains the server's files, including its log "log".
	Dir string

	bin        string
	port       int
	durable    bool        // commits survive a failure of the machine
	credential *credential // user that runs the server, or nil for the current user
	command    *exec.Cmd
	alive      io.Closer // standard input of command; closing it stops the server
	pid        int
}

// credential has the IDs of a user and a group.
type credential struct{ uid, gid int }

// programDir returns the directory that contains PostgreSQL's programs. It
// looks for initdb in PATH, then asks pg_config, and then tries the directories
// that Debian uses.
func programDir() (string, error) {
	if path, err := exec.LookPath("initdb"); err == nil {
		if path, err = filepath.EvalSymlinks(path); err == nil {
			return filepath.Dir(path), nil
		}
	}
	var dirs []string
	if out, err := exec.Command("pg_config", "--bindir").Output(); err == nil {
		dirs = append(dirs, strings.TrimSpace(string(out)))
	}
	debian, _ := filepath.Glob("/usr/lib/postgresql/*/bin")
	for _, dir := range append(dirs, debian...) {
		if _, err := os.Stat(filepath.Join(dir, "initdb")); err == nil {
			return dir, nil
		}
	}
	return "", errors.New("no PostgreSQL server here; " +
		"install it (Debian: apt-get install postgresql) or put its initdb into PATH")
}

// New starts a server that is stopped at the end of the test. If durable is
// set, commits are slower, but survive a failure of the machine.
func New(tb testing.TB, durable bool) *Server {
	tb.Helper()
	s, err := create(needPrograms(tb), durable)
	require.NoError(tb, err)
	tb.Cleanup(s.remove)
	return s
}

// New18 is like New, but starts PostgreSQL 18. A link to its program postgres
// must be in PATH as postgres-18. .ci/peers makes that link if the machine has
// micromamba. On other machines, a missing link only skips the test.
func New18(tb testing.TB) *Server {
	tb.Helper()
	needPrograms(tb)
	link, err := exec.LookPath("postgres-18")
	if _, noInstaller := exec.LookPath("micromamba"); err != nil && noInstaller != nil {
		tb.Skip("needs postgres-18 in PATH, which .ci/peers installs only with micromamba")
	}
	skipIfMissing(tb, err)
	program, err := filepath.EvalSymlinks(link)
	require.NoError(tb, err)
	s, err := prepare(filepath.Dir(program), false)
	require.NoError(tb, err)
	tb.Cleanup(s.remove)
	require.NoError(tb, s.initialize())
	require.NoError(tb, s.start())
	return s
}

// Programs returns the directory of the programs that fit the server, such as
// psql and pg_dump.
func (s *Server) Programs() string { return s.bin }

// needPrograms returns the directory of PostgreSQL's programs. It skips the
// test with -short. If PostgreSQL is not installed, the test is skipped too, or
// fails if PUSH_REQUIRE_PEERS is 1.
func needPrograms(tb testing.TB) string {
	tb.Helper()
	if testing.Short() {
		tb.Skip("starts PostgreSQL")
	}
	if runtime.GOOS == "windows" {
		tb.Skip("controls PostgreSQL with a shell and signals, which only Unix has")
	}
	bin, err := programDir()
	skipIfMissing(tb, err)
	return bin
}

func skipIfMissing(tb testing.TB, err error) {
	tb.Helper()
	if err != nil {
		testenv.Missing(tb, "%v", err)
	}
}

var shared struct {
	sync.Mutex
	*Server
}

// Shared returns the server that the tests of a package share. If
// PUSH_TEST_POSTGRES is set, it is the URL of this server. Otherwise the first
// call starts a server, which Run removes.
func Shared(tb testing.TB) *Server {
	tb.Helper()
	if url := os.Getenv("PUSH_TEST_POSTGRES"); url != "" {
		return &Server{URL: url}
	}
	bin := needPrograms(tb)
	shared.Lock()
	defer shared.Unlock()
	if shared.Server == nil {
		s, err := create(bin, false)
		require.NoError(tb, err)
		shared.Server = s
	}
	return shared.Server
}

// Run runs the tests of a package and removes the shared server. Call it in
// TestMain. Unless the user has set -parallel, Run runs six tests at the same
// time, because tests wait for processes and the disk most of the time.
func Run(m *testing.M) int {
	flag.Parse()
	if p := flag.Lookup("test.parallel"); p.Value.String() == p.DefValue {
		_ = p.Value.Set("6")
	}
	code := m.Run()
	for _, s := range []*Server{shared.Server, template.Server} {
		if s != nil {
			s.remove()
		}
	}
	return code
}

// template is a server that is never started. initdb takes a second, so it runs
// only for the template. The other servers get copies of the template's files.
var template struct {
	sync.Once
	*Server
	err error
}

func create(bin string, durable bool) (*Server, error) {
	template.Do(func() {
		if template.Server, template.err = prepare(bin, false); template.err == nil {
			template.err = template.initialize()
		}
	})
	if template.err != nil {
		return nil, template.err
	}
	s, err := prepare(bin, durable)
	if err != nil {
		return nil, err
	}
	if err = s.run("cp", "-R", filepath.Join(template.Dir, "data"), "data"); err == nil {
		err = s.start()
	}
	if err != nil {
		s.remove()
		return nil, err
	}
	return s, nil
}

// initialize creates the files of an empty server.
func (s *Server) initialize() error {
	return s.run(filepath.Join(s.bin, "initdb"), "-D", "data", "-U", "postgres", "-A", "trust",
		"-E", "UTF8", "--locale=C.UTF-8", "--no-sync")
}

// BackUp copies the files of the running server for Recover.
func (s *Server) BackUp() error {
	return s.run(filepath.Join(s.bin, "pg_basebackup"), "-D", "backup", "-d", s.URL,
		"-c", "fast", "--no-sync", "--no-manifest")
}

// Recover restarts the server in the state that it had at the call of BackUp.
func (s *Server) Recover() error {
	s.Stop()
	if err := s.run("sh", "-c", "rm -r data && mv backup data"); err != nil {
		return err
	}
	return s.start()
}

// Standby starts a hot standby of the server. The standby is stopped at the end
// of the test.
func (s *Server) Standby(tb testing.TB) *Server {
	tb.Helper()
	standby, err := prepare(s.bin, s.durable)
	require.NoError(tb, err)
	tb.Cleanup(standby.remove)
	err = standby.run(filepath.Join(s.bin, "pg_basebackup"), "-D", "data", "-d", s.URL, "-R",
		"-c", "fast", "--no-sync")
	require.NoError(tb, err)
	require.NoError(tb, standby.start())
	return standby
}

// Pooler starts PgBouncer in front of the server, with the given pool_mode, and
// returns its URL. PgBouncer is stopped at the end of the test.
func (s *Server) Pooler(tb testing.TB, mode string) string {
	tb.Helper()
	program, err := exec.LookPath("pgbouncer")
	if err != nil {
		program, err = exec.LookPath("/usr/sbin/pgbouncer")
	}
	skipIfMissing(tb, err)
	server, err := pgx.ParseConfig(s.URL)
	require.NoError(tb, err)
	pooler, err := prepare("", false)
	require.NoError(tb, err)
	tb.Cleanup(pooler.remove)
	settings := fmt.Sprintf(`[databases]
postgres = host=%s port=%d user=%s dbname=%s
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = %d
unix_socket_dir =
auth_type = any
pool_mode = %s
`, server.Host, server.Port, server.User, server.Database, pooler.port, mode)
	// Since 1.21, PgBouncer can handle prepared statements. Earlier versions
	// refuse the setting that turns this off.
	version, _ := exec.Command(program, "--version").Output()
	var minor int
	if _, err := fmt.Sscanf(string(version), "PgBouncer 1.%d", &minor); err != nil || minor >= 21 {
		settings += "max_prepared_statements = 0\n"
	}
	file := filepath.Join(pooler.Dir, "pgbouncer.ini")
	require.NoError(tb, os.WriteFile(file, []byte(settings), 0o644))
	require.NoError(tb, pooler.serve("TERM", program, file))
	return pooler.URL
}

// prepare returns a server that has a port and an empty directory.
func prepare(bin string, durable bool) (*Server, error) {
	s := &Server{bin: bin, durable: durable, port: freeport.Addr().Port}
	s.URL = fmt.Sprintf("postgres://postgres@127.0.0.1:%d/postgres?sslmode=disable", s.port)
	if os.Getuid() == 0 { // the server refuses root
		u, err := user.Lookup("postgres")
		if err != nil {
			return nil, fmt.Errorf("root cannot run PostgreSQL: %w", err)
		}
		uid, _ := strconv.Atoi(u.Uid)
		gid, _ := strconv.Atoi(u.Gid)
		s.credential = &credential{uid: uid, gid: gid}
	}
	var err error
	if s.Dir, err = os.MkdirTemp("", "pgtest"); err != nil {
		return nil, err
	}
	if s.credential != nil {
		err = os.Chown(s.Dir, s.credential.uid, s.credential.gid)
	}
	return s, err
}

// run runs a program in the server's directory, as the server's user.
func (s *Server) run(program string, args ...string) error {
	c := exec.Command(program, args...)
	c.Dir = s.Dir
	c.SysProcAttr = s.processAttributes()
	if out, err := c.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w\n%s", program, err, out)
	}
	return nil
}

// Start starts the server again after Stop, Crash or Kill.
func (s *Server) Start(tb testing.TB) {
	tb.Helper()
	require.NoError(tb, s.start())
}

func (s *Server) start() error {
	args := []string{"-D", filepath.Join(s.Dir, "data"), "-p", strconv.Itoa(s.port), "-c",
		"listen_addresses=127.0.0.1",
		"-c", "unix_socket_directories=", "-c", "max_connections=200"}
	if !s.durable {
		args = append(args, "-c", "fsync=off", "-c", "full_page_writes=off")
	}
	return s.serve("INT", filepath.Join(s.bin, "postgres"), args...)
}

// serve starts a program, and waits until it answers at s.URL. signal is the
// name of the signal that stops the program.
func (s *Server) serve(signal, program string, args ...string) error {
	// The shell stops the server when the standard input of the shell ends.
	// So the server also stops if the test is killed.
	script := `"$@" </dev/null >>log 2>&1 & pid=$!; echo $pid
		cat >/dev/null; kill -` + signal + ` $pid 2>/dev/null; wait $pid`
	s.command = exec.Command("sh", append([]string{"-c", script, "sh", program}, args...)...)
	s.command.Dir = s.Dir
	s.command.SysProcAttr = s.processAttributes()
	in, err := s.command.StdinPipe()
	if err != nil {
		return err
	}
	out, err := s.command.StdoutPipe()
	if err != nil {
		return err
	}
	if err := s.command.Start(); err != nil {
		return err
	}
	s.alive = in
	line, _ := bufio.NewReader(out).ReadString('\n')
	if s.pid, err = strconv.Atoi(strings.TrimSpace(line)); err != nil {
		return fmt.Errorf("starting %s: %w", program, err)
	}
	for deadline := time.Now().Add(30 * time.Second); ; time.Sleep(20 * time.Millisecond) {
		if err = s.ping(); err == nil {
			return nil
		}
		if time.Now().After(deadline) {
			log, _ := os.ReadFile(filepath.Join(s.Dir, "log"))
			return fmt.Errorf("%s does not answer: %w\n%s", program, err, log)
		}
	}
}

// Dump returns the output of pg_dump.
func (s *Server) Dump(tb testing.TB) []byte {
	tb.Helper()
	out, err := exec.Command(filepath.Join(s.bin, "pg_dump"), s.URL).Output()
	require.NoError(tb, err)
	return out
}

func (s *Server) ping() error {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	conn, err := pgx.Connect(ctx, s.URL)
	if err != nil {
		return err
	}
	return conn.Close(ctx)
}

// Stop shuts the server down and closes its connections.
func (s *Server) Stop() {
	if s.command == nil {
		return
	}
	_ = s.alive.Close()
	_ = s.command.Wait()
	s.command = nil
}

func (s *Server) remove() {
	s.Stop()
	_ = os.RemoveAll(s.Dir)
}
