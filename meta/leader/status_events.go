package leader

import (
	"fmt"
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// This file logs events for changes that no command caused but that an administrator needs a time
// for: a host going down or coming back, and pool usage crossing a threshold.

const (
	silentNews = 10 * time.Second // a shorter outage is not logged
	joinNews   = 2 * time.Minute  // a new host creates its stores before its first heartbeat
	poolSlack  = 2                // hysteresis below a threshold, in percent
)

var poolSteps = []int{state.PoolCritical, state.PoolWarning, state.PoolNotice}

// reported is the latest status in the event log, including earlier leaders' events.
type reported struct {
	upTo   uint64           // sequence number of the last event read
	silent map[string]int64 // hosts logged as down, with the event's time in Unix nanoseconds
	step   int              // the pool threshold logged as exceeded; 0: none
	stepAt int64            // time of that event

	joining map[string]time.Duration // for every host, until when its first heartbeat is awaited; 0 if it is not
}

// Warn logs the status changes since the last call. Events that could not be committed are retried
// in the next call.
func (t *Term) Warn(now time.Duration) error {
	var news []*pb.Note
	err := t.cfg.State.Read(func(kv state.KV) {
		hosts := t.Hosts(kv, now)
		for _, h := range hosts {
			if h.LastSeenMs < 0 && now < t.cfg.Since+silentNews { // the host may not have found the new leader yet
				h.Up = true
			}
		}
		t.mu.Lock()
		defer t.mu.Unlock()
		for _, e := range state.Events(kv, t.reported.upTo, 0) {
			t.reported.read(e)
		}
		news = t.reported.news(t.reported.withoutJoining(hosts, now))
	})
	for _, n := range news {
		if err == nil {
			_, err = t.note(Name, n)
		}
	}
	return err
}

// withoutJoining leaves out the hosts that have just joined, and have not sent a heartbeat yet.
func (w *reported) withoutJoining(hosts []*pb.HostState, now time.Duration) (rest []*pb.HostState) {
	before := w.joining
	w.joining = make(map[string]time.Duration, len(hosts))
	for _, h := range hosts {
		until, known := before[h.Host.Name]
		if h.Up && h.LastSeenMs >= 0 {
			until = 0
		} else if !known && before != nil {
			until = now + joinNews
		}
		if w.joining[h.Host.Name] = until; now >= until {
			rest = append(rest, h)
		}
	}
	return rest
}

// read processes one event. Events must arrive in order.
func (w *reported) read(e *pb.Event) {
	if w.upTo = e.Seq; e.Who != Name {
		return
	}
	switch what := e.Noticed.GetWhat().(type) {
	case *pb.Noticed_SilentHost:
		w.silent[what.SilentHost] = e.TimeUnixNs
	case *pb.Noticed_BackHost:
		delete(w.silent, what.BackHost)
	case *pb.Noticed_PoolPercent:
		w.step, w.stepAt = int(what.PoolPercent), e.TimeUnixNs
	}
}

// news compares the logged status with the current one, and returns the events to add.
func (w *reported) news(hosts []*pb.HostState) (out []*pb.Note) {
	there := map[string]bool{}
	for _, h := range hosts {
		name := h.Host.Name
		there[name] = true
		switch {
		case !h.Up && state.Away(h.Host): // planned maintenance
		case !h.Up && w.silent[name] == 0 && (h.LastSeenMs < 0 || h.LastSeenMs >= silentNews.Milliseconds()):
			why := ""
			if h.Stopped {
				why = "it was stopped; "
			}
			out = append(out, &pb.Note{Noticed: &pb.Noticed{What: &pb.Noticed_SilentHost{SilentHost: name}},
				What: "host " + name + " does not answer: " + why + "its replicas are offline and will be rebuilt elsewhere if it stays down"})
		case h.Up && h.LastSeenMs >= 0 && w.silent[name] != 0: // a real heartbeat, not just a new leader's assumption
			out = append(out, &pb.Note{Noticed: &pb.Noticed{What: &pb.Noticed_BackHost{BackHost: name}},
				What: "host " + name + " answers again: its replicas are resyncing"})
		}
	}
	for name := range w.silent { // drop removed hosts
		if !there[name] {
			delete(w.silent, name)
		}
	}
	return append(out, w.poolNews(hosts)...)
}

func (w *reported) poolNews(hosts []*pb.HostState) []*pb.Note {
	c := &Census{}
	for _, h := range hosts {
		if c.countHost(h); h.Up && h.LastSeenMs < 0 {
			return nil // a new leader does not know the pool's usage yet
		}
	}
	if c.CapacityBytes == 0 {
		return nil
	}
	percent := int(c.UsedBytes * 100 / c.CapacityBytes)
	step, above := 0, 0 // above: the lowest threshold over step
	for _, s := range poolSteps {
		if percent >= s || w.step >= s && percent >= s-poolSlack {
			step = s
			break
		}
		above = s
	}
	n := &pb.Note{Noticed: &pb.Noticed{What: &pb.Noticed_PoolPercent{PoolPercent: uint32(step)}}}
	switch {
	case step > w.step:
		n.What = fmt.Sprintf("the pool is past %d %%: %d %% is used, and %s", step, percent, c.whenFull())
	case step < w.step:
		n.What = fmt.Sprintf("the pool is below %d %% again: %d %% is used", above, percent)
	default:
		return nil
	}
	return []*pb.Note{n}
}

// whenFull describes SecondsToFull for an event.
func (c *Census) whenFull() string {
	switch s := c.SecondsToFull(); {
	case s >= 0 && s < 60:
		return "at the rate of the last half hour it will be full within a minute"
	case s >= 0:
		return fmt.Sprintf("at the rate of the last half hour it will be full in %v", (time.Duration(min(s, 1e9)) * time.Second).Round(time.Minute))
	}
	return "usage is not growing"
}

// saidSilent returns the time at which a host was logged as down, or 0.
func (t *Term) saidSilent(host string) int64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.reported.silent[host]
}

// PoolMark returns the threshold that the pool has exceeded according to the event log.
func (t *Term) PoolMark() *pb.PoolMark {
	t.mu.Lock()
	defer t.mu.Unlock()
	return &pb.PoolMark{Percent: uint32(t.reported.step), UnixNs: t.reported.stepAt}
}
