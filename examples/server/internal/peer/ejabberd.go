package peer

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
)

// ErrNoEjabberd is returned if ejabberd is not installed. On Debian: apt-get
// install ejabberd.
var ErrNoEjabberd = errors.New("ejabberd; on Debian: apt-get install ejabberd")

// ejabberdConfig is a format. Its arguments are the ports for clients and
// components, and a component's domain and secret.
const ejabberdConfig = `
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
`

// ejabberdSetup is Erlang code that creates the accounts with a password.
const ejabberdSetup = `
{ok, Names} = file:consult("accounts"),
[ok = ejabberd_auth:try_register(N, <<"localhost">>, <<%q>>) || N <- Names],
file:write_file("ready", <<>>).`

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
	p, err := newProgram("ejabberd")
	if err != nil {
		return nil, err
	}
	file := func(name string) string { return filepath.Join(p.dir, name) }
	config := fmt.Appendf(nil, ejabberdConfig,
		port(p.Clients), port(p.Components), component, secret)
	if err := os.WriteFile(file("ejabberd.yml"), config, 0o600); err != nil {
		return nil, err
	}
	var accounts []byte
	for _, u := range users {
		accounts = fmt.Appendf(accounts, "<<%q>>.\n", u)
	}
	if err := os.WriteFile(file("accounts"), accounts, 0o600); err != nil {
		return nil, err
	}

	cmd := exec.Command(erl, "-noinput", "+K", "true",
		"-mnesia", "dir", strconv.Quote(file("data")),
		"-s", "ejabberd", "-eval", fmt.Sprintf(ejabberdSetup, password))
	cmd.Env = append(os.Environ(),
		"EJABBERD_CONFIG_PATH="+file("ejabberd.yml"),
		"EJABBERD_LOG_PATH="+file("log"),
		"ERL_LIBS="+filepath.Dir(filepath.Dir(filepath.Dir(programs[0]))),
		"ERL_CRASH_DUMP=/dev/null",
		"HOME="+p.dir,
	)
	if err := p.start(cmd); err != nil {
		return nil, fmt.Errorf("ejabberd does not start: %w", err)
	}
	err = p.waitUntil(func() bool {
		_, err := os.Stat(file("ready"))
		return err == nil
	})
	if err != nil {
		return nil, fmt.Errorf("ejabberd does not create accounts: %w", err)
	}
	return p, nil
}
