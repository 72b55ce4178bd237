package server

import (
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// clock is one node's view of cluster time (meta/state/clock.go) and of wall-clock time. It reads
// no clock itself: callers pass CLOCK_BOOTTIME, which keeps counting during suspend and never
// steps.
//
// A leader continues from the cluster time of the last entry that it applied before its election,
// plus the time that it has measured since. It may therefore lag behind its predecessor, by an
// entry's replication delay or by the time that a restarted node lost. Every node follows the
// leader's time: if another node made up for the lag, deadlines would expire early.
type clock struct {
	mu     sync.Mutex    // guards all below
	time   int64         // cluster time
	at     time.Duration // at this moment
	offset int64         // wall-clock time minus cluster time, as applied
	most   *dayTime      // nil if no majority agrees
	run    uint64        // random; 0 until the first stamp
}

// dayTime is the range [lo, hi] of the wall-clock times of a majority of the nodes at one moment.
type dayTime struct {
	lo, hi int64
	at     time.Duration
}

const (
	clocksAgree = 10 * time.Second // tolerated spread among a majority's clocks
	dayOff      = time.Second      // distance from the majority's range at which the cluster's time is adjusted
	keepTime    = time.Minute      // interval between entries while a deadline or a schedule is pending; a restarted node counts from the last entry
)

// applied records an entry's cluster time and offset. mine is true if this node stamped the entry
// as leader.
func (c *clock) applied(t, offset int64, mine bool, now time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.offset = offset
	if !mine || t > c.time+int64(now-c.at) {
		c.time, c.at = t, now
	}
}

// begin resets the clock after the state was replaced.
func (c *clock) begin(t, offset int64, now time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.time, c.at, c.offset = t, now, offset
}

// measured returns cluster time.
func (c *clock) measured(now time.Duration) int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.time + int64(now-c.at)
}

// today returns the cluster's wall-clock time, which deadlines are compared with.
func (c *clock) today(now time.Duration) int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.time + int64(now-c.at) + c.offset
}

// compare looks for a majority that agrees among the clocks of the voters that responded, including
// this node.
func (c *clock) compare(clocks []int64, voters int, now time.Duration) {
	slices.Sort(clocks)
	var best *dayTime
	for i, need := 0, voters/2+1; i+need <= len(clocks); i++ {
		d := &dayTime{lo: clocks[i], hi: clocks[i+need-1], at: now}
		if d.hi-d.lo <= int64(clocksAgree) && (best == nil || d.hi-d.lo < best.hi-best.lo) {
			best = d
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.most = best
}

// majority returns the range of a majority's wall-clock times. ok is false if no majority agrees.
func (c *clock) majority(now time.Duration) (lo, hi int64, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.most == nil {
		return 0, 0, false
	}
	gone := int64(now - c.most.at)
	return c.most.lo + gone, c.most.hi + gone, true
}

// timeOfDay returns the wall-clock time for a command: the majority's, or else this node's.
func (c *clock) timeOfDay(own time.Time, now time.Duration) int64 {
	if lo, hi, ok := c.majority(now); ok {
		return lo + (hi-lo)/2
	}
	return own.UnixNano()
}

// stamp sets a command's timestamps, and names the process that has measured them.
func (c *clock) stamp(cmd *pb.Command, own time.Time, now time.Duration) {
	cmd.TimeUnixNs, cmd.ClockNs = c.timeOfDay(own, now), c.measured(now)
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.run == 0 {
		c.run = rand.Uint64() | 1
	}
	cmd.LeaderRun = c.run
}

// adjustment returns the entry that sets the cluster's wall-clock time to the majority's, or nil.
func (c *clock) adjustment(now time.Duration) *pb.Housekeeping {
	lo, hi, agreed := c.majority(now)
	if today := c.today(now); !agreed || today >= lo-int64(dayOff) && today <= hi+int64(dayOff) {
		return nil
	}
	to := lo + (hi-lo)/2 - c.measured(now)
	return &pb.Housekeeping{OffsetNs: &to}
}

// due returns the entry that the leader must commit to adjust the clock or process deadlines, or
// nil.
func (c *clock) due(kv state.KV, now time.Duration) *pb.Housekeeping {
	lo, _, agreed := c.majority(now)
	next := state.NextDue(kv)
	if !state.Measures(kv) {
		if agreed && next > 0 && next <= lo {
			return &pb.Housekeeping{}
		}
		return nil
	}
	switch op := c.adjustment(now); {
	case op != nil:
		return op
	case next > 0 && next <= c.today(now), c.measured(now)-state.Clock(kv) >= int64(keepTime) && (next > 0 || state.HasSchedules(kv)):
		return &pb.Housekeeping{}
	}
	return nil
}

// peerClocks compares the clocks in the voters' replies.
func (s *Server) peerClocks(replies []*pb.NodeReply) {
	var clocks []int64
	n := 0
	for _, r := range replies {
		if r.Role == "voter" {
			n++
			if r.UnixNs != 0 { // the node responded
				clocks = append(clocks, r.UnixNs)
			}
		}
	}
	s.fsm.clock.compare(clocks, n, s.cfg.boot())
}
