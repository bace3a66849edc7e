package main

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
)

// This file lets commands see the current commit as if it were pushed.

// runAsPushed runs a command as if the current commit were pushed to the
// repository's address.
func runAsPushed(args []string) error {
	if len(args) == 0 {
		return errors.New("want a command")
	}
	dir, err := os.MkdirTemp("", "remote")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	cmd := exec.Command(args[0], args[1:]...)
	if cmd.Env, err = cloneAsRemote(dir); err != nil {
		return err
	}
	cmd.Stdin = os.Stdin
	cmd.Stdout = os.Stdout
	cmd.Stderr = os.Stderr
	return cmd.Run()
}

// cloneAsRemote copies the repository to a folder. In the copy, the branch main
// is at the current commit. cloneAsRemote returns an environment in which git
// and the go command find the copy at the repository's public address.
func cloneAsRemote(dir string) (env []string, err error) {
	bare := filepath.Join(dir, "push.git")
	top, err := git("rev-parse", "--show-toplevel")
	if err != nil {
		return nil, err
	}
	if _, err := git("clone", "-q", "--bare", top, bare); err != nil {
		return nil, err
	}
	head, err := git("rev-parse", "HEAD")
	if err != nil {
		return nil, err
	}
	if _, err := git("-C", bare, "update-ref", "refs/heads/main", head); err != nil {
		return nil, err
	}
	return append(os.Environ(), "GOWORK=off", "GOFLAGS="+os.Getenv("GOFLAGS")+" -mod=mod",
		"GOPRIVATE="+address+",github.com/xmpp-push/*",
		"GIT_CONFIG_COUNT=1", "GIT_CONFIG_KEY_0=url.file://"+bare+".insteadOf",
		"GIT_CONFIG_VALUE_0=https://"+address), nil
}
