package xmpp

// A Queue has the stanzas that a client has not acknowledged (XEP-0198 §4).
type Queue struct {
	Acked   uint32   // the number of stanzas that the client has acknowledged
	Stanzas [][]byte // the stanzas after those
}

// Acknowledge removes and returns the stanzas that an <a/> or a <resume/>
// acknowledges. It reports whether that element's count is valid.
func (q *Queue) Acknowledge(e Element) (received [][]byte, isValid bool) {
	if e.H == nil || *e.H-q.Acked > uint32(len(q.Stanzas)) {
		return nil, false
	}
	received = q.Stanzas[:*e.H-q.Acked]
	q.Stanzas = q.Stanzas[len(received):]
	q.Acked = *e.H
	return received, true
}
