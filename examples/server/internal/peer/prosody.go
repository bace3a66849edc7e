package peer

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// ErrNoProsody is returned if Prosody is not installed. On Debian: apt-get
// install prosody prosody-modules.
var ErrNoProsody = errors.New(
	"prosody with mod_cloud_notify; on Debian: apt-get install prosody prosody-modules",
)

const cloudNotify = "/usr/lib/prosody/modules/mod_cloud_notify"

// StartProsody starts Prosody with mod_cloud_notify on free ports of the
// loopback interface, with a component and accounts. All accounts have the same
// password. settings is added to Prosody's configuration. Call Stop to stop
// Prosody and to remove its files.
func StartProsody(component, secret, password, settings string, users ...string) (*Program, error) {
	program, err := exec.LookPath("prosody")
	if err != nil {
		return nil, ErrNoProsody
	}
	if _, err := os.Stat(cloudNotify); err != nil {
		return nil, ErrNoProsody
	}
	dir, err := os.MkdirTemp("", "prosody")
	if err != nil {
		return nil, err
	}
	p := &Program{dir: dir}
	accounts := filepath.Join(dir, "data", "localhost", "accounts")
	if err := os.MkdirAll(accounts, 0o700); err != nil {
		return nil, err
	}
	for _, u := range users {
		// In file names, Prosody encodes all characters except letters and
		// digits, as in URLs.
		name := strings.ReplaceAll(u, "-", "%2d")
		if err := os.WriteFile(filepath.Join(accounts, name+".dat"),
			fmt.Appendf(nil, "return { [\"password\"] = %q; };\n", password), 0o600); err != nil {
			return nil, err
		}
	}
	if err := p.ports(); err != nil {
		return nil, err
	}
	config := fmt.Sprintf(`
run_as_root = true
data_path = %q
log = { { levels = { min = "warn" }, to = "file", filename = %q } }
interfaces = { "127.0.0.1" }
c2s_ports = { %s }
component_interfaces = { "127.0.0.1" }
component_ports = { %s }
modules_enabled = { "roster", "saslauth", "disco", "ping", "smacks", "carbons", "mam", "csi_simple", "offline", "cloud_notify" }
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
`, filepath.Join(dir, "data"), filepath.Join(dir, "log"), port(p.Clients), port(p.Components), settings, component, secret)
	file := filepath.Join(dir, "prosody.cfg.lua")
	if err := os.WriteFile(file, []byte(config), 0o600); err != nil {
		return nil, err
	}
	if err := p.start(exec.Command(program, "-F", "--config", file)); err != nil {
		return nil, fmt.Errorf("prosody does not start: %w", err)
	}
	return p, nil
}
