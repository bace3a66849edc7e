package partition

import (
	"cmp"
	"slices"
	"time"

	"github.com/xmpp-push/push"
)

// This file simulates the log and the World of an Owner.

func (s *simulation) append(p int, records bool, data []byte) uint64 {
	s.seq++
	if s.edited { // it acknowledges events without storing them
		return s.seq
	}
	m := Message{s.seq, s.now.Add(s.skew), records, data}
	s.log[p] = append(s.log[p], m)
	if records {
		by, rs, _ := ReadRecords(data)
		if _, ok := rs[0].(Claim); ok {
			s.claims[p] = append(s.claims[p], s.seq)
			s.owner[p] = by
		} else if by != s.owner[p] {
			s.fail("C5: partition %d belongs to %v, but %v has written a record", p, s.owner[p], by)
		}
	}
	if !records {
		b, err := ReadBatch(data)
		if err != nil {
			panic(err)
		}
		for i, ev := range b.Events {
			number := s.seq*MaxEvents + uint64(i)
			switch ev := ev.(type) {
			case push.ArchiveAdded:
				s.noteStanza(number, ev.Stanza.ID)
			case push.PushDisable:
				// If it is enabled again, it is a new registration, which was
				// not notified yet.
				s.disabled[Ref{ev.Session.Account, ev.Key}] = number
			case push.AckDelayed:
				s.noteStanza(number, ev.Stanzas[0].ID)
			case push.StanzaQueued:
				s.noteStanza(number, ev.Stanza.ID)
			}
		}
	}
	for _, n := range s.nodes {
		if n.up {
			n.worlds[p].pump()
		}
	}
	return s.seq
}

// noteStanza records that the event with the given number contains a stanza.
func (s *simulation) noteStanza(number uint64, id string) {
	s.stanzas[number] = id
	if s.arrived[id] == 0 {
		s.arrived[id] = number
	}
}

// tail returns the newest record. If stale is set, it returns the record
// before, as a former leader would.
func (s *simulation) tail(p int, stale bool) (uint64, []byte) {
	for _, m := range slices.Backward(s.log[p]) {
		if m.Seq <= s.wiped {
			break
		}
		if m.Records && !stale {
			return m.Seq, m.Data
		}
		stale = stale && !m.Records
	}
	return 0, nil
}

// forgotten counts the messages of a partition that JetStream has deleted.
type forgotten struct{ batches, records uint64 }

type simWorld struct {
	n       *simNode
	p       int
	o       *Owner
	reading bool
	next    uint64
	pumping bool
	reads   int
}

func (w *simWorld) Tail() {
	var seq uint64
	var data []byte
	answered := false
	w.n.request(func() bool {
		s := w.n.s
		seq, data = s.tail(w.p, s.cfg.faults && s.busy && s.r.IntN(50) == 0)
		return true
	}, func(bool) {
		if !answered {
			answered = true
			w.o.Tailed(w.n.clock(), seq, data, nil)
		}
	})
	w.n.in(time.Second, func() {
		if !answered {
			answered = true
			w.o.Tailed(w.n.clock(), 0, nil, ErrDoubt)
		}
	})
}

func (w *simWorld) Append(records []byte, prev uint64) {
	s := w.n.s
	answered := false
	var seq uint64
	if s.cfg.sabotage == "C3" { // omit the Ends
		o, rs, _ := ReadRecords(records)
		rs = slices.DeleteFunc(rs, func(r Record) bool { _, end := r.(End); return end })
		if len(rs) == 0 {
			rs = []Record{Tick{}}
		}
		records = AppendRecords(nil, First, o, rs)
	}
	w.n.request(func() bool {
		last, _ := s.tail(w.p, false)
		if last != prev && s.cfg.sabotage != "C5" {
			return false
		}
		seq = s.append(w.p, true, records)
		return true
	}, func(ok bool) {
		if answered {
			return
		}
		answered = true
		if ok {
			w.o.Appended(w.n.clock(), seq, nil)
		} else {
			w.o.Appended(w.n.clock(), 0, ErrFenced)
		}
	})
	w.n.in(time.Second, func() {
		if !answered {
			answered = true
			w.o.Appended(w.n.clock(), 0, ErrDoubt)
		}
	})
}

func (w *simWorld) Load(epoch uint64) {
	s := w.n.s
	answered := false
	var data []byte
	w.n.request(func() bool {
		sn := &s.snaps[w.p]
		if sn.epoch > epoch {
			return false
		}
		sn.epoch, data = epoch, sn.data
		return true
	}, func(ok bool) {
		if answered {
			return
		}
		answered = true
		if ok {
			w.o.Loaded(w.n.clock(), data, nil)
		} else {
			w.o.Loaded(w.n.clock(), nil, ErrFenced)
		}
	})
	w.n.in(time.Second, func() {
		if !answered {
			answered = true
			w.o.Loaded(w.n.clock(), nil, ErrDoubt)
		}
	})
}

func (w *simWorld) Save(snapshot []byte, batch, record uint64) {
	s := w.n.s
	epoch := w.o.epoch
	answered := false
	w.n.request(func() bool {
		sn := &s.snaps[w.p]
		if sn.epoch != epoch {
			return false
		}
		sn.data = snapshot
		f := &s.forgot[w.p]
		f.batches, f.records = max(f.batches, batch), max(f.records, record)
		return true
	}, func(ok bool) {
		if answered {
			return
		}
		answered = true
		if ok {
			w.o.Saved(w.n.clock(), nil)
		} else {
			w.o.Saved(w.n.clock(), ErrFenced)
		}
	})
	w.n.in(time.Second, func() {
		if !answered {
			answered = true
			w.o.Saved(w.n.clock(), ErrDoubt)
		}
	})
}

func (w *simWorld) Read(from uint64) {
	w.reads++
	w.reading, w.next = true, from
	w.pumping = false
	w.pump()
}

func (w *simWorld) Stop() { w.reading = false; w.reads++ }

// pump delivers the messages of the log after a delay.
func (w *simWorld) pump() {
	if !w.reading || w.pumping {
		return
	}
	w.pumping = true
	reads := w.reads
	w.n.in(w.n.s.delay(), func() {
		if w.reads != reads {
			return
		}
		w.pumping = false
		s := w.n.s
		if w.n.cut || s.now.Before(s.outage) {
			w.pumping = true
			w.n.in(100*time.Millisecond, func() {
				if w.reads == reads {
					w.pumping = false
					w.pump()
				}
			})
			return
		}
		list := s.log[w.p]
		i, _ := slices.BinarySearchFunc(list, w.next, func(m Message, seq uint64) int {
			return cmp.Compare(m.Seq, seq)
		})
		for ; i < len(list) && w.reading && w.reads == reads; i++ {
			if list[i].Seq <= s.wiped {
				continue
			}
			if f := s.forgot[w.p]; list[i].Records && list[i].Seq < f.records ||
				!list[i].Records && list[i].Seq < f.batches {
				continue // if another node needs this message, the final comparison fails
			}
			m := list[i]
			w.next = m.Seq + 1
			if p := w.o.Phase(); m.Records && m.Seq > w.o.epoch &&
				(p == PhaseOwning || p == PhaseDraining || p == PhaseReleasing) {
				// The log announces events, but not records, so ask for these
				// periodically.
				w.n.in(time.Duration(s.r.IntN(500))*time.Millisecond, func() {
					if w.reads == reads {
						w.o.Message(w.n.clock(), m)
					}
				})
				continue
			}
			w.o.Message(w.n.clock(), m)
		}
	})
}

func (w *simWorld) Forget([]Ref) {}

func (w *simWorld) Publish(ref Ref, n push.Notification) {
	s := w.n.s
	s.Stats.Published++
	answered := false
	run := w.n.run
	epoch := w.o.epoch
	s.checkBegun(w.p, ref, epoch)
	if s.cfg.strays {
		s.note("%s publishes to %v: events %v", w.n.name, ref, n.Events)
		s.published = append(s.published, n)
		w.n.replyAnywhere(func(r push.Reply) {
			if w.o.epoch == epoch {
				w.o.Replied(w.n.clock(), ref, r, func(push.Result) {})
			}
		})
		return
	}
	// Push services are in another network, so a cut does not affect them.
	s.after(s.delay(), func() {
		told := s.service[ref]
		if told == nil {
			told = make(map[string]time.Time)
			s.service[ref] = told
		}
		// Stanzas that the phone has received since then may have been lost
		// with its node, and notify once more.
		var back time.Time
		for _, p := range s.phones {
			if p.ref() == ref {
				p.asleep, back = p.asleep && p.away, p.back
			}
		}
		twice := false
		for _, num := range n.Events {
			id := s.stanzas[num]
			s.note("%v is notified of %s, event %d", ref, id, num)
			if before, ok := told[id]; ok && s.disabled[ref] < s.arrived[id] &&
				back.Before(before.Add(-under)) {
				twice = true
				if s.settled[ref][id] {
					s.fail("C3: %v was notified of %s again, although the first publish was answered without faults", ref, id)
				}
			}
			told[id] = s.now
		}
		if twice {
			s.Stats.Twice++
			s.note("twice: %v by %s", ref, w.n.name)
		}
		s.after(time.Duration(1+s.r.IntN(100))*time.Millisecond, func() {
			w.n.do(run, func() {
				if !answered {
					answered = true
					w.o.Replied(w.n.clock(), ref, push.Reply{}, func(push.Result) {})
					at := s.now
					w.n.in(peace, func() {
						if s.now.Sub(at) == peace && !w.n.cut &&
							w.n.troubled.Before(at.Add(-peace)) &&
							s.troubled.Before(at.Add(-peace)) && w.o.epoch == epoch {
							for _, num := range n.Events {
								s.settle(ref, s.stanzas[num])
							}
						}
					})
				}
			})
		})
	})
}

// under is the longest time for which an action of a client can be in flight to
// the log while a publish is sent that does not consider it.
const under = 2 * time.Second

// peace is the time without faults around a reply after which its End is
// certainly in the log.
const peace = 8 * time.Second

func (s *simulation) settle(ref Ref, id string) {
	if s.settled[ref] == nil {
		s.settled[ref] = make(map[string]bool)
	}
	s.settled[ref][id] = true
}

// checkBegun checks that an owner sends a publish only after it has written the
// Begin to the log as the owner (C5). If the owner was paused after that, it
// may send the publish when it continues.
func (s *simulation) checkBegun(p int, ref Ref, epoch uint64) {
	for _, m := range slices.Backward(s.log[p]) {
		if m.Seq < epoch {
			break
		}
		if !m.Records || s.claimBefore(p, m.Seq) != epoch {
			continue
		}
		_, rs, _ := ReadRecords(m.Data)
		for _, r := range rs {
			if b, ok := r.(Begin); ok && b.Account == ref.Account && b.Key == ref.Key {
				return
			}
		}
	}
	s.fail("C5: published to %v as the owner of epoch %d without a Begin in the log", ref, epoch)
}

func (s *simulation) claimBefore(p int, seq uint64) uint64 {
	for _, c := range slices.Backward(s.claims[p]) {
		if c <= seq {
			return c
		}
	}
	return 0
}

func (w *simWorld) Show(out *Out, replayed bool) {
	s := w.n.s
	for _, ref := range out.Ready {
		w.n.in(0, func() { w.o.Begin(w.n.clock(), ref) })
	}
	for _, a := range out.Changed {
		if s.knownBy[a] > w.o.epoch {
			continue // a later owner has written a record
		}
		s.rev++
		s.note("%s announces %s: %v registrations, revision %d", w.n.name, a,
			len(w.o.state.Registrations(a)), s.rev)
		has, rev := len(w.o.state.Registrations(a)) > 0, s.rev
		s.known[a], s.knownBy[a], s.knownRev[a] = has, w.o.epoch, rev
		w.n.local.Register(a, has, rev)
		if !has {
			s.sure[a] = false
		}
		waiting := 1
		heard := func() {
			if waiting--; waiting > 0 {
				return
			}
			for i := range out.Decided {
				if out.Decided[i].Decision.Account == a {
					s.answer(w.n, &out.Decided[i])
				}
			}
		}
		for _, o := range s.nodes {
			if o != w.n && o.up {
				waiting++
				once := false
				w.tell(o, a, has, rev, s.now.Add(w.n.members.ConfirmTimeout()), func() {
					if !once {
						once = true
						heard()
					}
				})
			}
		}
		heard()
	}
	if replayed {
		s.Stats.Resent += out.Resent
		s.Stats.MaxTakeover = max(s.Stats.MaxTakeover, w.n.clock().Sub(w.o.wantedSince))
	}
	for i := range out.Decided {
		if d := &out.Decided[i]; d.Number > 0 && (!replayed || !d.Shown) {
			s.shown[d.Number] = true
		}
	}
	for _, m := range out.Moved {
		for _, o := range s.nodes {
			if o.name == m.Node && o.up && !o.cut && !w.n.cut {
				o.in(s.delay(), func() {
					if ev := o.local.Moved(m.Session); ev != nil {
						o.enqueue(ev, nil)
					}
				})
			}
		}
	}
	for _, ad := range out.Advice {
		for _, o := range s.nodes {
			if o.name == ad.Node && o.up {
				o.in(s.delay(), func() { o.local.Advised(ad.Advice) })
			}
		}
	}
}

// answer tells the client that push is enabled, if its node is still running
// and connected.
func (s *simulation) answer(by *simNode, d *Decided) {
	ev, enable := d.Event.(push.PushEnable)
	told := s.enabling[ev.Session.ID]
	if !enable || !d.Wanted || told == nil || by.cut {
		return
	}
	for _, n := range s.nodes {
		if n.name == d.Origin.Node && n.up && !n.cut {
			n.in(s.delay(), func() {
				delete(s.enabling, ev.Session.ID)
				told()
			})
		}
	}
}
