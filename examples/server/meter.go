package main

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

// This file measures a phase of the flag -load.

// maxSilence is the time without a publish after which a phase fails. There is
// no limit for a whole phase, because a slow server is no fault.
const maxSilence = 30 * time.Second

// meter measures the time from each message to its publish. To know which
// publish belongs to which message, it lets each client have only one message
// without a publish.
type meter struct {
	idle  chan string   // clients to which a message can be sent
	slots chan struct{} // contains a value for each message whose publish has not arrived yet
	// watchdog fires if no publish has arrived for maxSilence.
	watchdog *time.Timer

	mu     sync.Mutex
	sentAt map[string]time.Time // when the message to each client was sent
	result
}

// result is what a meter has measured.
type result struct {
	sent        int             // number of messages
	latencies   []time.Duration // of the messages whose publish has arrived
	publishes   int             // including superfluous ones
	lastPublish time.Time
}

// newMeter returns a meter for the clients whose names begin with prefix. It
// calls fail if the server stops publishing.
func newMeter(prefix string, clients, inFlight int, fail func(error)) *meter {
	m := &meter{
		idle:   make(chan string, clients),
		slots:  make(chan struct{}, inFlight),
		sentAt: make(map[string]time.Time),
	}
	for i := range clients {
		m.idle <- prefix + strconv.Itoa(i)
	}
	m.watchdog = time.AfterFunc(maxSilence, func() {
		fail(fmt.Errorf("the server has published nothing for %v", maxSilence))
	})
	return m
}

// next waits until another message may be sent, and returns its recipient. The
// latency of the message is measured from the time due.
func (m *meter) next(ctx context.Context, due time.Time) (string, error) {
	select {
	case m.slots <- struct{}{}:
	case <-ctx.Done():
		return "", context.Cause(ctx)
	}
	user := <-m.idle
	m.mu.Lock()
	defer m.mu.Unlock()
	m.sent++
	m.sentAt[user] = due
	return user, nil
}

// published records a publish for a client.
func (m *meter) published(node string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.publishes++
	at, ok := m.sentAt[node]
	if !ok {
		return
	}
	delete(m.sentAt, node)
	m.watchdog.Reset(maxSilence)
	m.lastPublish = time.Now()
	m.latencies = append(m.latencies, m.lastPublish.Sub(at))
	<-m.slots
	m.idle <- node
}

// finish waits until the publishes of all messages have arrived, and then a
// little longer for superfluous publishes.
func (m *meter) finish(ctx context.Context) (result, error) {
	defer m.watchdog.Stop()
	for range cap(m.slots) {
		select {
		case m.slots <- struct{}{}:
		case <-ctx.Done():
		}
	}
	err := context.Cause(ctx)
	if err == nil {
		time.Sleep(1500 * time.Millisecond)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	r := m.result
	r.latencies = slices.Sorted(slices.Values(r.latencies))
	return r, err
}

// percentile returns the latency that p percent of the messages stay below.
func (r result) percentile(p int) time.Duration {
	i := min(len(r.latencies)-1, len(r.latencies)*p/100)
	return r.latencies[i].Round(100 * time.Microsecond)
}

// usage is what a process has used. It is zero if that is unknown.
type usage struct {
	cpu    time.Duration
	memory int // in bytes
}

// usageOf returns the usage of a process. It only works on Linux.
func usageOf(pid int) usage {
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return usage{}
	}
	_, rest, _ := strings.Cut(string(stat), ") ") // the program's name may contain spaces
	fields := strings.Fields(rest)
	if len(fields) < 22 {
		return usage{}
	}
	// The times are in ticks of 10 ms (man 5 proc).
	user, _ := strconv.Atoi(fields[11])
	system, _ := strconv.Atoi(fields[12])
	pages, _ := strconv.Atoi(fields[21])
	return usage{
		cpu:    time.Duration(user+system) * 10 * time.Millisecond,
		memory: pages * os.Getpagesize(),
	}
}

// cpuSince returns the processor time since before, for each of n publishes.
func (u usage) cpuSince(before usage, n int) string {
	if u == (usage{}) {
		return "-"
	}
	return ((u.cpu - before.cpu) / time.Duration(n)).Round(time.Microsecond).String()
}

func (u usage) megabytes() string {
	if u == (usage{}) {
		return "-"
	}
	return fmt.Sprintf("%d MB", u.memory>>20)
}
