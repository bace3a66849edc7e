package peer

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
)

// StartSelf starts the running program, which is the example server, on free
// ports of the loopback interface. secret is the password of components. All
// accounts have the same password. A relative path in flags is in the Program's
// temporary folder.
func StartSelf(secret, password string, flags []string, users ...string) (*Program, error) {
	program, err := os.Executable()
	if err != nil {
		return nil, err
	}
	p, err := newProgram("server")
	if err != nil {
		return nil, err
	}
	log, err := os.Create(filepath.Join(p.dir, "log"))
	if err != nil {
		return nil, err
	}
	defer log.Close()

	args := []string{"-c2s", p.Clients, "-component", p.Components, "-component-secret", secret}
	for _, u := range users {
		args = append(args, "-user", u+":"+password)
	}
	cmd := exec.Command(program, append(args, flags...)...)
	cmd.Stderr = log
	if err := p.start(cmd); err != nil {
		return nil, fmt.Errorf("the server does not start: %w", err)
	}
	return p, nil
}
