// Package launch starts the servers that the flag -load and the tests compare:
// this server, Prosody and ejabberd. Each has the domain localhost, push
// notifications, a port for components, and accounts with the same password.
package launch

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"github.com/xmpp-push/push/internal/test/daemon"
	"github.com/xmpp-push/push/internal/test/freeport"
)

// Server is a server on free ports of the loopback interface. All its files are
// in a temporary folder.
type Server struct {
	*daemon.Process
	Clients, Components string // addresses
	dir                 string
}

// launch returns a Server whose process the function start has started.
func launch(start func(s *Server) (*daemon.Process, error)) (*Server, error) {
	dir, err := os.MkdirTemp("", "server")
	if err != nil {
		return nil, err
	}
	s := &Server{Clients: freeport.Addr().String(), Components: freeport.Addr().String(), dir: dir}
	s.Process, err = start(s)
	if err != nil {
		os.RemoveAll(dir)
		return nil, err
	}
	return s, nil
}

// Stop stops the server and removes its folder.
func (s *Server) Stop() {
	s.Process.Stop()
	os.RemoveAll(s.dir)
}

func port(addr string) string { return strings.TrimPrefix(addr, "127.0.0.1:") }

// Self starts the running program, which is the example server. secret is the
// password of components. A relative path in flags is in the temporary folder.
func Self(secret, password string, flags []string, users ...string) (*Server, error) {
	program, err := os.Executable()
	if err != nil {
		return nil, err
	}
	return launch(func(s *Server) (*daemon.Process, error) {
		args := []string{"-c2s", s.Clients, "-component", s.Components, "-component-secret", secret}
		for _, u := range users {
			args = append(args, "-user", u+":"+password)
		}
		cmd := exec.Command(program, append(args, flags...)...)
		return daemon.Start(cmd, s.dir, s.Clients, s.Components)
	})
}

// prosodyConfig is a format. Its arguments are the ports for clients and
// components, further settings, and a component's domain and secret.
const prosodyConfig = `
c2s_ports = { %s }
component_ports = { %s }
modules_enabled = {
	"roster", "saslauth", "disco", "ping", "smacks", "carbons", "mam", "csi_simple", "offline",
	"cloud_notify",
}
modules_disabled = { "s2s", "tls" }
plugin_paths = { "/usr/lib/prosody/modules" }
c2s_require_encryption = false
allow_unencrypted_plain_auth = true
authentication = "internal_plain"
storage = { accounts = "internal" }
default_archive_policy = true
%s
VirtualHost "localhost"
Component %q
	component_secret = %q
`

// Prosody starts Prosody with mod_cloud_notify. settings is added to its
// configuration.
func Prosody(component, secret, password, settings string, users ...string) (*Server, error) {
	if _, err := os.Stat("/usr/lib/prosody/modules/mod_cloud_notify"); err != nil {
		return nil, fmt.Errorf("prosody with mod_cloud_notify is %w; "+
			"on Debian: apt-get install prosody prosody-modules", daemon.ErrMissing)
	}
	return launch(func(s *Server) (*daemon.Process, error) {
		accounts := filepath.Join(s.dir, "localhost", "accounts")
		if err := os.MkdirAll(accounts, 0o700); err != nil {
			return nil, err
		}
		account := fmt.Appendf(nil, "return { [\"password\"] = %q; };\n", password)
		for _, u := range users {
			// In file names, Prosody encodes all characters except letters and
			// digits, as in URLs.
			file := filepath.Join(accounts, strings.ReplaceAll(u, "-", "%2d")+".dat")
			if err := os.WriteFile(file, account, 0o600); err != nil {
				return nil, err
			}
		}
		config := fmt.Sprintf(prosodyConfig,
			port(s.Clients), port(s.Components), settings, component, secret)
		return daemon.Prosody(s.dir, config, s.Clients, s.Components)
	})
}

// ejabberdConfig is a format. Its arguments are the ports for clients and
// components, a component's domain and secret, and further modules.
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
  mod_offline: {}
  mod_ping: {}
  mod_push: {}
  mod_roster: {}
  mod_stream_mgmt: {}
  %s
`

// ejabberdSetup is Erlang code that creates the accounts with a password.
const ejabberdSetup = `
{ok, Names} = file:consult("accounts"),
[ok = ejabberd_auth:try_register(N, <<"localhost">>, <<%q>>) || N <- Names],
file:write_file("ready", <<>>).`

// Ejabberd starts ejabberd with mod_push. module is a line that is added to its
// modules.
func Ejabberd(component, secret, password, module string, users ...string) (*Server, error) {
	return launch(func(s *Server) (*daemon.Process, error) {
		var accounts []byte
		for _, u := range users {
			accounts = fmt.Appendf(accounts, "<<%q>>.\n", u)
		}
		if err := os.WriteFile(filepath.Join(s.dir, "accounts"), accounts, 0o600); err != nil {
			return nil, err
		}
		config := fmt.Sprintf(ejabberdConfig,
			port(s.Clients), port(s.Components), component, secret, module)
		flags := []string{"+K", "true", "-eval", fmt.Sprintf(ejabberdSetup, password)}
		p, err := daemon.Ejabberd(s.dir, config, flags, s.Clients, s.Components)
		if err != nil {
			return nil, err
		}
		return p, p.WaitUntil(func() bool {
			_, err := os.Stat(filepath.Join(s.dir, "ready"))
			return err == nil
		})
	})
}
