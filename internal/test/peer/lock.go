package peer

// A writeLock lets one goroutine at a time write to a connection. A write can
// wait for a server that sleeps. Under testing/synctest, the time would then
// stand still for ever if a second writer waited for a sync.Mutex, such as the
// one in net.Pipe. So the lock is a channel.
type writeLock chan struct{}

func newWriteLock() writeLock { return make(writeLock, 1) }

func (l writeLock) lock()   { l <- struct{}{} }
func (l writeLock) unlock() { <-l }
