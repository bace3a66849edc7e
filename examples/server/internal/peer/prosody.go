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

// prosodyConfig is a format. Its arguments are the folder for data, the log
// file, the ports for clients and components, further settings, and a
// component's domain and secret.
const prosodyConfig = `
run_as_root = true
data_path = %q
log = { { levels = { min = "warn" }, to = "file", filename = %q } }
interfaces = { "127.0.0.1" }
c2s_ports = { %s }
component_interfaces = { "127.0.0.1" }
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
	p, err := newProgram("prosody")
	if err != nil {
		return nil, err
	}
	data := filepath.Join(p.dir, "data")
	accounts := filepath.Join(data, "localhost", "accounts")
	account := fmt.Appendf(nil, "return { [\"password\"] = %q; };\n", password)
	if err := os.MkdirAll(accounts, 0o700); err != nil {
		return nil, err
	}
	for _, u := range users {
		// In file names, Prosody encodes all characters except letters and
		// digits, as in URLs.
		name := strings.ReplaceAll(u, "-", "%2d")
		if err := os.WriteFile(filepath.Join(accounts, name+".dat"), account, 0o600); err != nil {
			return nil, err
		}
	}
	config := fmt.Sprintf(prosodyConfig, data, filepath.Join(p.dir, "log"),
		port(p.Clients), port(p.Components), settings, component, secret)
	file := filepath.Join(p.dir, "prosody.cfg.lua")
	if err := os.WriteFile(file, []byte(config), 0o600); err != nil {
		return nil, err
	}
	if err := p.start(exec.Command(program, "-F", "--config", file)); err != nil {
		return nil, fmt.Errorf("prosody does not start: %w", err)
	}
	return p, nil
}
