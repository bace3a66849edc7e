package jetstream

import "testing"

func (p *proc) pause(t *testing.T) { t.Skip("stops a process with SIGSTOP, which only Unix has") }

func (p *proc) resume() {}

func suspend(t *testing.T, p *proc) { p.pause(t) }
