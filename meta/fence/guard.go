package fence

import "time"

// Guard reckons the lease of one host's guests in one epoch. Times are CLOCK_BOOTTIME.
type Guard struct {
	host    string
	epoch   uint64
	groups  [2]Group                 // voters, witnesses
	granted map[string]time.Duration // by grantor: when the newest beat that it has granted was sent
	earlier time.Duration            // the end of the lease that an earlier process had
	said    time.Duration            // the clock in the last beat
	over    bool
}

// NewGuard begins with a lease that an earlier process of the guard had in this epoch; 0: none.
func NewGuard(host string, epoch uint64, until time.Duration) *Guard {
	return &Guard{host: host, epoch: epoch, granted: map[string]time.Duration{}, earlier: until}
}

// Beat is what to send to all grantors now.
func (g *Guard) Beat(now time.Duration) Beat {
	g.said = max(g.said, now)
	return Beat{Host: g.host, Epoch: g.epoch, Clock: now, Frozen: now >= g.Until()}
}

// Know takes over a newer group: 0 is the voters', 1 the witnesses'.
func (g *Guard) Know(which int, group Group) {
	if group.Number > g.groups[which].Number {
		g.groups[which] = group
	}
}

// Hear takes an answer to the beat that was sent at a time.
func (g *Guard) Hear(from string, sent time.Duration, a Grant) {
	switch {
	case a.Over >= g.epoch, a.Clock > g.said:
		// Refused; or the epoch has said a later time than it is: this guard was set back
		// with its machine, and others have gone on.
		g.over = true
	case a.Granted:
		g.granted[from] = max(g.granted[from], sent)
	}
}

// Until is when the guests must stand still; 0: there is no lease.
func (g *Guard) Until() time.Duration {
	if g.over {
		return 0
	}
	until := g.earlier
	for _, group := range g.groups {
		if sent, ok := group.newest(g.granted); ok && len(group.Members) > 0 {
			until = max(until, sent+Lease)
		}
	}
	return until
}

// Over reports whether the epoch was refused: its guests are to be ended.
func (g *Guard) Over() bool { return g.over }
