// Package pushhttp provides web pages that show why a phone did or did not
// ring. An operator looks up an account and sees what happened to each message
// for each device, including the reply of the push service.
//
//	history := pushhttp.NewHistory(pushhttp.HistoryConfig{})
//	engine, err := push.New(push.Config{…, Observer: history.Observer()})
//	pages, err := pushhttp.New(pushhttp.Config{
//		Engine: engine, History: history, Authorize: authorize,
//	})
//	mux.Handle("/admin/push/", pages)
//
// The pages are plain HTML with their own style sheet and script. They work
// under any prefix and without the script, and load nothing from other servers.
// Their Content-Security-Policy forbids inline scripts and styles. With the
// header Accept: application/json, each page returns its content as JSON. The
// README lists the fields.
//
// The host controls access: a request is refused unless Config.Authorize
// accepts it. The text of messages and the values of publish options are never
// stored, so no page can show them. JIDs can be replaced by pseudonyms.
package pushhttp

// A History records what an Engine does:
//
//   - history.go: the lines of each account
//   - record.go: the Observer, which adds them
//   - line.go: one line, and the limits of its memory
//   - sums.go: counts about all accounts; series.go keeps them by time
//
// The Handler answers requests:
//
//   - handler.go: Config, access and routes
//   - render.go: writing a page as HTML or JSON
//   - action.go: the buttons
//   - find.go: the search field
//   - download.go: an account's history as a trace
//   - live.go: the current state of the Engine and the Store
//   - pseudonym.go: what Config.Pseudonyms hides
//
// These files interpret the lines of one account:
//
//   - track.go: its devices and sessions over time
//   - messages.go: its messages, and the delivery of each to each device
//   - earlier.go: messages that arrived before the history starts
//   - kinds.go: the words for kinds of messages
//   - answer.go: the result of a delivery in words
//   - timeline.go: its events, one by one
//   - explain.go: History.Explain, which needs no Handler
//
// These files make the pages, with the files in templates:
//
//   - overview.go: the overview; its parts are in headline.go (problems),
//     picture.go (the chart), recent.go (busy accounts) and cluster.go
//   - account.go: an account; its parts are in heads.go (headlines),
//     devices.go, asked.go (the options of a device), strip.go (the chart of a
//     device), filter.go and connection.go
//   - story.go: one message; way.go draws its way to each device
//   - service.go: a push service; servicestate.go determines its state
//   - barred.go: push services that are not allowed
//   - lists.go: the lists of accounts, devices and push services
//
// All pages use:
//
//   - words.go: the sentences for reasons and outcomes
//   - fault.go: the ways in which a publish can fail
//   - mark.go: the short result of a message for a device
//   - sentence.go: texts with names, times and links
//   - names.go: how to show names that other people have chosen
//   - axis.go: the time axis of charts
