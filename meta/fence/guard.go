// This file implements the fencing agent's side of the protocol.

package fence

import "time"

// Guard computes the lease of one host's guests in one epoch. Times are CLOCK_BOOTTIME.
type Guard struct {
	host    string
	epoch   uint64
	groups  [2]Group                 // voters, witnesses
	granted map[string]time.Duration // by grantor: send time of the newest heartbeat that it granted
	earlier time.Duration            // expiry of the lease inherited from an earlier process or group
	said    time.Duration            // the clock in the last heartbeat
	over    bool
}

// NewGuard returns a Guard. until is the expiry of the lease that an earlier process of the agent
// had in this epoch, or 0.
func NewGuard(host string, epoch uint64, until time.Duration) *Guard {
	return &Guard{host: host, epoch: epoch, granted: map[string]time.Duration{}, earlier: until}
}

// Beat returns the heartbeat to send to all grantors now.
func (g *Guard) Beat(now time.Duration) Beat {
	g.said = max(g.said, now)
	return Beat{Host: g.host, Epoch: g.epoch, Clock: now, Frozen: now >= g.Until()}
}

// Know adopts a group if it is newer than the known one. which is 0 for the voters and 1 for the
// witnesses. The current lease stays valid, as it would if the news had not arrived.
func (g *Guard) Know(which int, group Group) {
	if group.Number > g.groups[which].Number {
		g.earlier, g.groups[which] = g.Until(), group
	}
}

// Hear processes a grantor's reply to the heartbeat that was sent at the given time.
func (g *Guard) Hear(from string, sent time.Duration, a Grant) {
	switch {
	case a.Over >= g.epoch, a.Clock > g.said:
		// Either the epoch was refused, or the grantor has seen a later clock in it than this agent
		// has sent. In the second case the agent was rolled back with its machine, and the cluster
		// has moved on.
		g.over = true
	case a.Granted:
		g.granted[from] = max(g.granted[from], sent)
	}
}

// Until returns the time at which the guests must be frozen, or 0 if there is no lease.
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

// Over reports whether the epoch was refused, in which case its guests must be stopped.
func (g *Guard) Over() bool { return g.over }
