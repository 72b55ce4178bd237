// This file gives each caller a share of the log.

package audit

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/status"
)

// Class says what a request has done. A caller has a separate share for each class, so that a flood
// of one class hides nothing of another.
type Class int

// The classes. Beyond their share, reads and attempts are counted instead of written.
const (
	Read    Class = iota // it only asked for the cluster's state
	Attempt              // it was refused, or has no effect other than through calls that have their own lines
	Change               // it may have changed something or given access to data; its line is always written
	classes
)

var classNames = [classes]string{"reads", "attempts", "changes"}

// Limits of a ledger's memory.
const (
	maxKnown     = 16384 // shares of callers with a credential; further callers have one together
	maxStrangers = 1024  // likewise for the addresses of other callers
	maxRecent    = 4096  // distinct lines whose repeats are being counted
	maxRecentOne = 64    // those of one share
	maxAsks      = 16    // kinds of request that are counted separately beyond a share
)

// A user beyond its share of changes may start one every slowEvery on average (see Log.burst). A call
// that has waited for slowWait is refused.
const (
	slowEvery = 500 * time.Millisecond
	slowWait  = 10 * time.Second
)

// ledger accounts for what callers write to a chain. Log.mu guards it.
type ledger struct {
	chain     *chain
	maxShares int
	size      [classes]int64 // bytes that a caller may write at once, and regains in one retention period
	shares    map[string]*share
	recent    int // entries in all share.repeats
}

// share is one caller's account, with a token bucket for each class.
type share struct {
	name    string
	used    [classes]float64 // bytes
	at      time.Time        // when used was last reduced
	nextAt  time.Time        // when a slowed caller would start its next change if it had no burst
	repeats map[repeated]int // lines since the last flush, and how often each came again
	beyond  [classes]map[string]int
}

type repeated struct {
	Entry
	class Class
}

func newLedger(c *chain, maxShares int, size [classes]int64) *ledger {
	return &ledger{chain: c, maxShares: maxShares, size: size, shares: map[string]*share{}}
}

// shareName returns the name of the share that an entry counts against. Names that are cheap to get
// have one together: the users of a tenant, and the ports and addresses of one machine.
func shareName(e Entry) string {
	who := e.Who
	if strings.HasPrefix(who, "meta/") { // a host must not use up the share of a user by naming that user
		who = cmp.Or(e.For, who)
	}
	if rest, is := strings.CutPrefix(who, "tenant/"); is {
		tenant, _, _ := strings.Cut(rest, "/")
		return "tenant/" + tenant
	}
	from, err := netip.ParseAddrPort(e.From)
	if who != "" || err != nil {
		return who
	}
	if ip := from.Addr().Unmap(); ip.Is4() {
		return ip.String()
	}
	return netip.PrefixFrom(from.Addr(), 64).Masked().String()
}

// share returns the up-to-date account of an entry's caller.
func (g *ledger) share(e Entry) *share {
	name := shareName(e)
	if g.shares[name] == nil && len(g.shares) >= g.maxShares {
		name = "other callers"
	}
	s := g.shares[name]
	if s == nil {
		s = &share{name: name}
		g.shares[name] = s
	}
	g.refill(s)
	return s
}

func (g *ledger) refill(s *share) {
	cfg := &g.chain.l.cfg
	now := cfg.now()
	periods := max(0, float64(now.Sub(s.at))/float64(cfg.Retention))
	for c := range classes {
		s.used[c] = max(0, s.used[c]-periods*float64(g.size[c]))
	}
	s.at = now
}

func (g *ledger) exhausted(s *share, c Class) bool { return s.used[c] >= float64(g.size[c]) }

// record writes a read or an attempt, unless it repeats a recent one or exceeds the share.
func (g *ledger) record(c Class, e Entry) {
	s, key := g.share(e), repeated{e, c}
	if c == Read { // a script that polls has a new connection or process each time
		key.From, key.Client = withoutPort(e.From), withoutPort(e.Client)
		key.Process, _, _ = strings.Cut(e.Process, " pid=")
	}
	if _, seen := s.repeats[key]; seen {
		s.repeats[key]++
		return
	}
	if g.spend(s, c, e) && len(s.repeats) < maxRecentOne && g.recent < maxRecent {
		if s.repeats == nil {
			s.repeats = map[repeated]int{}
		}
		s.repeats[key] = 0
		g.recent++
	}
}

func withoutPort(addr string) string {
	if a, err := netip.ParseAddrPort(addr); err == nil {
		return a.Addr().String()
	}
	return addr
}

// spend writes an entry if the share allows it, and otherwise counts it.
func (g *ledger) spend(s *share, c Class, e Entry) (written bool) {
	if g.exhausted(s, c) {
		s.count(c, e)
		return false
	}
	s.used[c] += float64(g.chain.append(e, c))
	return true
}

// change writes a change: within the share to the ledger's chain, and beyond it to excess.
func (g *ledger) change(e Entry, excess *chain) {
	if s := g.share(e); !g.spend(s, Change, e) {
		excess.append(e, Change)
	}
}

func (s *share) count(c Class, e Entry) {
	if s.beyond[c] == nil {
		s.beyond[c] = map[string]int{}
	}
	ask := e.Ask
	if s.beyond[c][ask] == 0 && len(s.beyond[c]) >= maxAsks {
		ask = "others"
	}
	s.beyond[c][ask] += max(1, e.Repeats)
}

// flush writes the counts. If the table of shares is filling up, it forgets those that are little used.
func (g *ledger) flush() {
	crowded := len(g.shares) > g.maxShares/2
	for name, s := range g.shares {
		g.refill(s)
		for key, n := range s.repeats {
			if key.Repeats = n; n > 0 {
				g.spend(s, key.class, key.Entry)
			}
		}
		s.repeats = nil
		little := true
		for c := range classes {
			g.writeBeyond(s, c)
			little = little && s.used[c] <= float64(g.size[c])/8
		}
		if crowded && little {
			delete(g.shares, name)
		}
	}
	g.recent = 0
}

// writeBeyond writes one line for the requests of a class that exceeded a share.
func (g *ledger) writeBeyond(s *share, c Class) {
	if len(s.beyond[c]) == 0 {
		return
	}
	e := Entry{Who: s.name, Ask: classNames[c] + " beyond the caller's share", Outcome: "counted"}
	var asks []string
	for _, ask := range slices.Sorted(maps.Keys(s.beyond[c])) {
		asks = append(asks, fmt.Sprintf("%s: %d", ask, s.beyond[c][ask]))
		e.Repeats += s.beyond[c][ask]
	}
	if e.Of = strings.Join(asks, ", "); c == Change {
		e.Outcome = "written to the excess log, whose last line has the hash " + g.chain.l.excess.last
	}
	s.beyond[c] = nil
	g.chain.append(e.bounded(), Attempt)
}

// isSlowed reports whether a caller is slowed down beyond its share. Guests wait for the calls of
// machines, and root can change the files anyway.
func isSlowed(who string) bool {
	kind, name, _ := strings.Cut(who, "/")
	switch kind {
	case "user", "tenant", "local":
		return true
	case "nbd":
		return name != "uid-0"
	}
	return false
}

// Admit must be called before a request that may be a Change. It delays a user that has used up its
// share, so that it cannot quickly push its own changes out of the excess log. If it returns an
// error, the request must be refused.
func (l *Log) Admit(ctx context.Context, by Entry) error {
	if l == nil || !isSlowed(by.Who) {
		return nil
	}
	for waited := time.Duration(0); ; {
		var turn atomic.Int64 // stays 0 while the disk hangs
		if !l.queue.Stuck() {
			l.queue.Do(func() { turn.Store(int64(l.turn(by))) })
		}
		wait := time.Duration(turn.Load())
		if wait <= 0 {
			return nil
		}
		if waited += wait; waited > slowWait || linux.Sleep(ctx, wait) != nil {
			return status.Errorf(status.Unavailable, "%s has used up its share of the audit log, and may make one change every %v: "+
				"retry more slowly, or ask an administrator to raise audit_max_size", shareName(by), slowEvery)
		}
	}
}

// burst returns how many changes a user beyond its share may make at once, so that a program that has
// used the share up over weeks is not held up by every batch. Lines of the greatest size then fill an
// eighth of the excess log.
func (l *Log) burst() int64 { return l.excess.space / 8 / (4 << 10) }

// turn returns how long a caller must wait before it asks again, or 0 if it may make a change now.
// A waiting call reserves nothing, so one that gives up costs no turn.
func (l *Log) turn(by Entry) time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	s := l.known.share(by)
	if !l.known.exhausted(s, Change) {
		return 0
	}
	ahead := max(0, s.nextAt.Sub(s.at))
	if wait := ahead - time.Duration(l.burst())*slowEvery; wait > 0 {
		return wait
	}
	s.nextAt = s.at.Add(ahead + slowEvery)
	l.troubles.set("slowed "+s.name, troubleShown, fmt.Sprintf("%s has used up its share of %s, and is limited to one change every %v on average", s.name, l.cfg.Path, slowEvery),
		"look at its lines in "+l.excess.path+"; if they are legitimate, raise audit_max_size")
	return 0
}
