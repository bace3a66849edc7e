package peer

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"
)

// ErrNoEjabberd is returned if ejabberd is not installed. On Debian: apt-get
// install ejabberd.
var ErrNoEjabberd = errors.New("ejabberd; on Debian: apt-get install ejabberd")

// StartEjabberd starts ejabberd on free ports of the loopback interface, with a
// component and accounts. All accounts have the same password.
//
// StartEjabberd does not use ejabberdctl, which needs its own user and folders.
// It starts ejabberd without Erlang's distribution, so ejabberd opens no other
// ports.
func StartEjabberd(component, secret, password string, users ...string) (*Program, error) {
	programs, _ := filepath.Glob("/usr/lib/*/ejabberd-*/ebin/ejabberd.app")
	erl, err := exec.LookPath("erl")
	if err != nil || len(programs) == 0 {
		return nil, ErrNoEjabberd
	}
	dir, err := os.MkdirTemp("", "ejabberd")
	if err != nil {
		return nil, err
	}
	e := &Program{dir: dir}
	if err := e.ports(); err != nil {
		return nil, err
	}
	config := fmt.Sprintf(`
hosts: [localhost]
loglevel: error
listen:
  - {port: %s, ip: "127.0.0.1", module: ejabberd_c2s}
  - {port: %s, ip: "127.0.0.1", module: ejabberd_service, hosts: {%q: {password: %q}}}
auth_password_format: plain
modules:
  mod_carboncopy: {}
  mod_client_state: {}
  mod_disco: {}
  mod_mam: {default: always}
  mod_offline: {}
  mod_ping: {}
  mod_push: {}
  mod_roster: {}
  mod_stream_mgmt: {}
`, port(e.Clients), port(e.Components), component, secret)
	var accounts strings.Builder
	for _, u := range users {
		fmt.Fprintf(&accounts, "<<%q>>.\n", u)
	}
	for name, text := range map[string]string{"ejabberd.yml": config, "accounts": accounts.String()} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			return nil, err
		}
	}
	cmd := exec.Command(erl, "-noinput", "+K", "true", "-mnesia", "dir",
		fmt.Sprintf("%q", filepath.Join(dir, "data")), "-s", "ejabberd", "-eval", fmt.Sprintf(`
		{ok, Names} = file:consult("accounts"),
		[ok = ejabberd_auth:try_register(N, <<"localhost">>, <<%q>>) || N <- Names],
		file:write_file("ready", <<>>).`, password))
	cmd.Env = append(os.Environ(), "EJABBERD_CONFIG_PATH="+filepath.Join(dir, "ejabberd.yml"),
		"EJABBERD_LOG_PATH="+filepath.Join(dir, "log"),
		"ERL_LIBS="+filepath.Dir(filepath.Dir(filepath.Dir(programs[0]))),
		"ERL_CRASH_DUMP=/dev/null", "HOME="+dir)
	if err := e.start(cmd); err != nil {
		return nil, fmt.Errorf("ejabberd does not start: %w", err)
	}
	for range 600 {
		if _, err := os.Stat(filepath.Join(dir, "ready")); err == nil {
			return e, nil
		}
		time.Sleep(100 * time.Millisecond)
	}
	log := e.Log()
	e.Stop()
	return nil, fmt.Errorf("ejabberd does not create accounts: %s", log)
}
