package embedded

import (
	"sync"
	"time"
	_ "unsafe" // for go:linkname
)

// NATS servers elect a new leader if they have not received a message from the
// old one for 4 to 9 seconds, and sometimes for twice that time. Until then, no
// event is accepted.
//
// NATS has no option for this time. In version 2.15.2, server/raft.go has
// constants and the variables below, and no field of server.Options sets them.
// So this package sets the variables itself before the first server starts.
// TestElections measures an election, and fails if a later version of NATS
// ignores the variables.

//go:linkname hbInterval github.com/nats-io/nats-server/v2/server.hbInterval
var hbInterval time.Duration

//go:linkname minElectionTimeout github.com/nats-io/nats-server/v2/server.minElectionTimeout
var minElectionTimeout time.Duration

//go:linkname maxElectionTimeout github.com/nats-io/nats-server/v2/server.maxElectionTimeout
var maxElectionTimeout time.Duration

// Values for these variables.
const (
	heartbeat = 400 * time.Millisecond
	electMin  = 2 * time.Second
	electMax  = 4 * time.Second
)

// shortenElections shortens elections for all servers of this process. It is
// called before a server of a cluster starts.
var shortenElections = sync.OnceFunc(func() {
	hbInterval = heartbeat
	minElectionTimeout = electMin
	maxElectionTimeout = electMax
})
