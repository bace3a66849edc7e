// Package probe lets pushtest.Integration find the Engines and Hosts of the
// server that it tests. The server creates them itself, from a Config that the
// test never sees. So they can only be found through a list for the whole
// process. Without that list, the test would miss the mistakes that only the
// checks of Config.Strict find.
package probe

import "sync"

// Engine is a push.Engine that checks how it is used. It also has the method
// Misuses, whose result this package cannot import.
type Engine interface {
	// HasChecked reports whether the server has used it for an account.
	HasChecked(account string) bool
}

// Host is a pushhost.Host that checks how it is used.
type Host interface {
	Engine
	// Calls returns the calls that the server has made for an account.
	Calls(account string) Calls
	// HasSeenRefusal reports whether FromClient has got a presence that refuses
	// a subscription.
	HasSeenRefusal() bool
	// IsClosed reports whether the server has called Close.
	IsClosed() bool
	// Hints returns the likely mistakes that it has logged.
	Hints() []string
}

// Calls counts the calls that a server has made of package pushhost for one
// account.
type Calls struct {
	Open      int
	Continued int // calls of Open with a State that is not empty
	Close     int // sessions for which Close, Move or State was called
	Message   int
	Archived  int // calls of Message with an archive's ID
	Offline   int
	Requests  int // calls of ToClient with a subscription request
}

// Created lists the Engines and Hosts that were created during a call of Watch.
type Created struct {
	Engines []Engine
	Hosts   []Host
}

var (
	mu sync.Mutex // guards watches and its keys
	// watches has a key for each call of Watch that has not been stopped.
	watches = make(map[*Created]bool)
)

// Watch records all Engines and Hosts that are created until stop is called.
// They check whether they are used correctly, as with Config.Strict, but do not
// return misuses as errors.
func Watch() (stop func() Created) {
	mu.Lock()
	defer mu.Unlock()
	created := new(Created)
	watches[created] = true
	return func() Created {
		mu.Lock()
		defer mu.Unlock()
		delete(watches, created)
		return *created
	}
}

// Watching reports whether a test has called Watch, and has not stopped it. New
// Engines and Hosts must then be passed to AddEngine and AddHost.
func Watching() bool {
	mu.Lock()
	defer mu.Unlock()
	return len(watches) > 0
}

// AddEngine records a new Engine.
func AddEngine(e Engine) {
	mu.Lock()
	defer mu.Unlock()
	for created := range watches {
		created.Engines = append(created.Engines, e)
	}
}

// AddHost records a new Host.
func AddHost(h Host) {
	mu.Lock()
	defer mu.Unlock()
	for created := range watches {
		created.Hosts = append(created.Hosts, h)
	}
}
