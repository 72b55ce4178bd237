package leader

import (
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/pb"
)

// usedHost is a host with a store of 100 bytes.
func usedHost(name string, up bool, used uint64, rate float64) *pb.HostState {
	seen := int64(0)
	if !up {
		seen = silentNews.Milliseconds()
	}
	return &pb.HostState{Host: &pb.Host{Name: name}, Up: up, LastSeenMs: seen, Stores: []*pb.StoreState{{Store: &pb.Store{CapacityBytes: 100}, Up: up,
		Usage: &pb.StoreUsage{LiveBytes: used}, FillBytesPerSecond: rate, WatchedMs: 600_000}}}
}

// Each change is logged once, even by a new leader that has only read its predecessor's events.
// A value at the edge of a threshold is not logged repeatedly.
func TestStatusEventsAreLoggedOnce(t *testing.T) {
	w := &reported{silent: map[string]int64{}}
	var log []*pb.Event
	for _, step := range []struct {
		up   bool
		used uint64
		rate float64
		want []string // prefixes
	}{
		{true, 74, 0, nil},
		{true, 75, 0.01, []string{"the pool is past 75 %: 75 % is used, and at the rate of the last half hour it will be full in 42m0s"}},
		{true, 74, 0, nil},
		{true, 76, 0, nil},
		{true, 96, 0, []string{"the pool is past 95 %: 96 % is used, and usage is not growing"}},
		{false, 96, 0, []string{"host h does not answer: "}},
		{false, 96, 0, nil},
		{true, 90, 0, []string{"host h answers again", "the pool is below 95 % again"}},
		{true, 72, 0, []string{"the pool is below 75 % again: 72 % is used"}},
		{true, 85, 1, []string{"the pool is past 85 %: 85 % is used, and at the rate of the last half hour it will be full within a minute"}},
		{true, 80, 0, []string{"the pool is below 85 % again"}},
		{true, 80, 0, nil},
	} {
		hosts := []*pb.HostState{usedHost("h", step.up, step.used, step.rate)}
		got := w.news(hosts)
		next := &reported{silent: map[string]int64{}} // another leader
		for _, e := range log {
			next.read(e)
		}
		if other := next.news(hosts); !slices.EqualFunc(got, other, func(a, b *pb.Note) bool { return proto.Equal(a, b) }) {
			t.Errorf("at %d %%: the leader tells %v, a new one %v", step.used, got, other)
		}
		same := len(got) == len(step.want)
		for i := range step.want {
			same = same && strings.HasPrefix(got[i].What, step.want[i])
		}
		if !same {
			t.Errorf("at %d %%, up %v: told %v, want %q", step.used, step.up, got, step.want)
		}
		for _, n := range got {
			e := &pb.Event{Seq: uint64(len(log) + 1), TimeUnixNs: 1, What: n.What, Noticed: n.Noticed, Who: Name}
			w.read(e)
			log = append(log, e)
		}
	}
}

// The silence of a host in maintenance is not logged until the maintenance period ends.
func TestStatusEventsSkipMaintenance(t *testing.T) {
	w := &reported{silent: map[string]int64{}}
	h := usedHost("h", false, 0, 0)
	h.Host.AwayUntilUnixNs = 1
	if got := w.news([]*pb.HostState{h}); len(got) > 0 {
		t.Errorf("told %v", got)
	}
	c := &Census{}
	if c.countHost(h); c.HostsAway != 1 || c.HostsDown != 0 {
		t.Errorf("counted as %+v", c)
	}
	h.Host.AwayUntilUnixNs, h.Stopped = 0, true
	if got := w.news([]*pb.HostState{h}); len(got) != 1 || !strings.Contains(got[0].What, "it was stopped") {
		t.Errorf("after its maintenance told %v", got)
	}
}

// A new leader that has not heard from every host counts none of them as empty or as back.
func TestStatusEventsWaitForFirstHeartbeats(t *testing.T) {
	w := &reported{silent: map[string]int64{}, step: 95}
	heard, not := usedHost("h", true, 96, 0), usedHost("i", true, 96, 0)
	not.LastSeenMs, not.Stores[0].Usage = -1, nil
	w.silent["i"] = 1
	if got := w.news([]*pb.HostState{not, heard}); len(got) > 0 {
		t.Errorf("told %v", got)
	}
	delete(w.silent, "i")
	not.Up = false
	if got := w.news([]*pb.HostState{not, heard}); len(got) != 1 || !strings.HasPrefix(got[0].What, "host i does not answer") {
		t.Errorf("told %v", got)
	}
}

// Segments with garbage can take more space than the capacity for live data.
func TestCensusLeavesOutGarbage(t *testing.T) {
	var c Census
	c.countHost(&pb.HostState{Up: true, Stores: []*pb.StoreState{
		{Up: true, Store: &pb.Store{CapacityBytes: 100}, Usage: &pb.StoreUsage{UsedBytes: 130, LiveBytes: 68, RoomBytes: new(uint64(32))}}}})
	if c.UsedBytes != 68 || c.CapacityBytes != 100 {
		t.Errorf("%d of %d bytes are used", c.UsedBytes, c.CapacityBytes)
	}
}
