// Package pushtest tests a server's use of package push. Call its functions in
// your tests:
//
//	func TestStore(t *testing.T) {
//		pushtest.Store(t, func(t *testing.T) push.Store {
//			return mystore.New(t.TempDir())
//		})
//	}
//
// Each function tests one contract:
//
//   - [Integration] tests a whole server, with the devices that [Clients]
//     provides. [Push in your server] has the steps that it checks.
//   - [Store] tests a push.Store, and [Keeper] a push.Keeper.
//   - [Publisher] tests a push.Publisher, and [Push2Publisher] its support of
//     Push 2.0.
//
// A [Recorder] is for tests of your own.
//
// # Reading the source
//
// Integration (integration.go) starts the server, and plays the scenarios of
// integration_scenarios.go. A scenario takes the steps of integration_story.go,
// which reach a real server through clients.go. After each step, it compares
// the server's publishes with an exact list (integration_pushes.go).
//
// The checks of integration_checks.go, integration_events.go,
// integration_duties.go and integration_restart.go follow. They expect no exact
// list, and fail only if a user is harmed. At the end, integration_explain.go
// names the causes of the failures.
//
// The other functions are tables of subtests, in store.go, keeper.go,
// publisher.go and publisher_push2.go.
//
// [Push in your server]: https://github.com/xmpp-push/push/blob/main/docs/hosts.md
package pushtest

import "time"

// This file contains the addresses and the times that several tests share.

// The tests use these addresses.
const (
	// Host is the domain that sends publishes.
	Host = "example.com"
	// Service is the push service that receives publishes.
	Service = "push.example.net"
)

const (
	// maxWait limits how long a test waits for an expected result.
	maxWait = 20 * time.Second
	// hangTime is how long a test waits for a call that a common mistake blocks
	// forever. The test adds a multiple of the time that other calls took.
	hangTime = 5 * time.Second
	// silenceTime is how long a test waits for something that must not happen.
	silenceTime = 30 * time.Millisecond
)
