package screen

import (
	"slices"
	"time"
)

// This file records what has happened, and what each phone knows of it.

// news is a message or a call. The text of a message is its ID.
type news struct {
	id      string
	chat    string
	isCall  bool
	answer  string // "proceed" or "reject", if Juliet has answered the call
	marked  bool   // she has sent a read marker with this ID
	visited bool   // she has been in the chat since, perhaps while the call rang

	// Each of these facts is nil until it happens.
	sent      *fact
	corrected *fact
	retracted *fact
	read      *fact
	ended     *fact // the caller has hung up, or Juliet has answered
	finished  *fact // their conversation is over
}

// A fact is something that has happened to a message or a call.
type fact struct {
	at         time.Time
	on         *client // where Juliet has done it, or nil
	wasOffline bool    // the server has stored its stanza offline
}

// ringTime is the time after which a call no longer rings.
const ringTime = time.Minute

func (n *news) rings() bool { return n.isCall && time.Now().Before(n.ringsUntil()) }

func (n *news) ringsUntil() time.Time {
	end := n.sent.at.Add(ringTime)
	if n.ended != nil && n.ended.at.Before(end) {
		return n.ended.at
	}
	return end
}

func (w *world) addNews(chat string) *news {
	n := &news{id: w.newID(), chat: chat, sent: w.newFact(nil)}
	w.news = append(w.news, n)
	return n
}

func (w *world) newFact(on *client) *fact {
	f := &fact{at: time.Now(), on: on}
	for _, c := range w.phones {
		isHere := c == on
		c.screen.views[f] = &view{link: c.link, delivered: isHere, received: isHere, acked: isHere}
	}
	return f
}

// read lets Juliet read a chat on the client c, and returns the new facts. If
// upTo is nil, she reads the whole chat.
func (w *world) read(c *client, chat string, upTo *news) []*fact {
	var facts []*fact
	for _, n := range w.news {
		if n.chat != chat {
			continue
		}
		n.visited = true
		if n.read == nil && !n.rings() {
			n.read = w.newFact(c)
			facts = append(facts, n.read)
		}
		if n == upTo {
			break
		}
	}
	return facts
}

// last returns the latest news that fits, or nil.
func (w *world) last(fits func(*news) bool) *news {
	for _, n := range slices.Backward(w.news) {
		if fits(n) {
			return n
		}
	}
	return nil
}

func (w *world) lastMessage(chat string) *news {
	return w.last(func(n *news) bool { return n.chat == chat && !n.isCall })
}

func (w *world) lastCall(chat string) *news {
	return w.last(func(n *news) bool { return n.chat == chat && n.isCall })
}

// filter returns the news of the list that fits.
func filter(list []*news, fits func(*news) bool) []*news {
	return slices.DeleteFunc(slices.Clone(list), func(n *news) bool { return !fits(n) })
}

// mayBeForgotten applies "What the library remembers" of docs/rules.md.
func (w *world) mayBeForgotten(n *news) bool { return w.forgotAt.After(n.sent.at) }

func (w *world) precedesRestart(n *news) bool { return w.restartedAt.After(n.sent.at) }

// A screen is what one phone knows and shows.
type screen struct {
	world       *world
	phone       *client
	app         app
	views       map[*fact]*view
	connectedAt time.Time    // when the phone last logged in or resumed its session
	wakeAt      time.Time    // when its sleeping session is due for a wake-up, or zero
	failedAt    time.Time    // when a publish last failed to reach the phone
	lostAt      time.Time    // when that last happened without an error
	previous    notification // the last one that has reached the phone

	needlessWakeUps int // without retries and the ends of calls
}

// A view is what one phone knows of one fact.
//
// A notification often does not say which facts it is for. The oracle then
// judges in favour of the library: it demands no further notification for a
// fact that may have been told, and allows one unless the fact was surely told.
type view struct {
	link        link          // of the phone, when the fact happened
	delivered   bool          // a session has brought its stanza
	received    bool          // and the app has understood that stanza
	acked       bool          // the phone has acknowledged it
	maybeTold   bool          // a notification may have told it
	toldBy      *publish      // the publish that has surely told it, or nil
	reconnected bool          // the phone's current connection is newer than the fact
	rang        bool          // a notification has made the phone ring for this call
	hiddenBy    *notification // was for this end of a call, but has shown other news
	inBadge     bool          // this message has surely alerted since the phone connected
}

func (s *screen) view(f *fact) *view { return s.views[f] }

// lacks reports whether f has happened, and the phone cannot know it.
func (s *screen) lacks(f *fact) bool {
	return f != nil && !s.view(f).received && !s.view(f).maybeTold
}

// mayLack reports whether f has happened, and the server cannot be sure that
// the phone knows it.
func (s *screen) mayLack(f *fact) bool {
	if f == nil || s.view(f).acked {
		return false
	}
	return !s.view(f).isConfirmed()
}

// isConfirmed reports whether the server knows that the fact was told.
func (v *view) isConfirmed() bool { return v.toldBy != nil && v.toldBy.accepted.Load() }

// isHeld reports whether the server holds f back from the connected phone.
func (s *screen) isHeld(f *fact) bool { return f.isIn(s.phone.held) && !s.phone.link.isAway() }

func (f *fact) isIn(stanzas []stanza) bool {
	return slices.ContainsFunc(stanzas, func(s stanza) bool { return slices.Contains(s.facts, f) })
}

// isDue reports whether the server has stopped waiting for the phone to
// acknowledge f, and is not about to queue or store f.
func (s *screen) isDue(f *fact) bool {
	// Each queue that ends can bring the repeat that linkChanged allows.
	mayRepeat := s.phone.link == out && s.view(f).maybeTold
	mayStore := func(c *client) bool { return (c.link == out || mayRepeat) && f.isIn(c.queue) }
	isOnItsWay := f.isIn(s.phone.held) || slices.ContainsFunc(s.world.clients, mayStore)
	return s.phone.link.isAway() && !isOnItsWay
}

// receive is called with the stanzas that arrive in the phone's session.
func (s *screen) receive(stanzas []stanza) {
	for _, st := range stanzas {
		for _, f := range st.facts {
			v := s.view(f)
			v.delivered = true
			if st.isCopiedReject && s.app.ringsOnlyByPush {
				continue
			}
			v.received = true
			v.acked = v.acked || !s.phone.noAcks
		}
	}
}

// linkChanged applies "When a device is notified again" of docs/rules.md: the
// end of a connection allows another notification of all earlier facts.
func (s *screen) linkChanged() {
	isConnected := s.phone.link == open
	if isConnected {
		s.connectedAt = time.Now()
	}
	s.wakeAt = time.Time{}
	if s.phone.link == asleep {
		s.wakeAt = time.Now().Add(sleepTime)
	}
	for _, v := range s.views {
		if v.reconnected && !v.rang {
			v.toldBy = nil
		}
		v.reconnected = isConnected
		v.inBadge = v.inBadge && !isConnected
	}
}
