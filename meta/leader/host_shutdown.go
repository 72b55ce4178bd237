// This file tracks hosts that have announced their shutdown.

package leader

import (
	"slices"
	"time"

	"github.com/cairnstore/cairn/meta/state"
)

// stoppingFor is how long a host counts as stopping after its announcement, unless it restarts sooner.
const stoppingFor = 5 * time.Second

// shutdown is a host's announcement that it stops.
type shutdown struct {
	at      time.Duration
	session string // of the process that stops
}

// restarted reports whether b, which may be nil, is a heartbeat of a later process.
func (s shutdown) restarted(b *beat) bool {
	return b != nil && b.at >= s.at && b.session != s.session
}

// Stops records that the process of a registered host is about to stop, and returns all hosts that
// are. A new leader may not have had a heartbeat from the host yet.
func (t *Term) Stops(host, session string, now time.Duration) (names []string, err error) {
	registered := false
	if err := t.cfg.State.Read(func(kv state.KV) { registered = state.HostByName(kv, host) != nil }); err != nil {
		return nil, err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if registered {
		t.stopping[host] = shutdown{now, session}
	}
	for h, s := range t.stopping {
		if now-s.at < stoppingFor && !s.restarted(t.hosts[h]) {
			names = append(names, h)
		}
	}
	slices.Sort(names)
	return names, nil
}

// stopped reports whether a host had announced its shutdown by its last heartbeat.
func (t *Term) stopped(host string, b *beat) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	s, said := t.stopping[host]
	return said && b != nil && b.at < s.at+stoppingFor && !s.restarted(b)
}
