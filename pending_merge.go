package push

// This file contains the pacer's part of account_merge.go.

// awaitRead lets a new pacer send nothing until its registration has been read.
func (p *pacer) awaitRead() { p.keyOnly = true }

// adoptWaiting takes the waiting notification from the pacer that the same
// registration had in another process. older must have no sessions.
func (p *pacer) adoptWaiting(older *pacer, policy *Policy) {
	older.keyOnly = p.keyOnly // it can replace p
	p.inheritWaiting(older, nil, policy)
}
