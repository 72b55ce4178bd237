package peers

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
)

var (
	idle     = &pb.HostStatusReply{}
	busy     = &pb.HostStatusReply{Machines: []string{"web"}}
	stopping = &pb.HostStatusReply{Machines: []string{"web"}, ShuttingDown: true}
	stopped  = &pb.HostStatusReply{ShuttingDown: true}
)

// watchOf watches the named hosts at the time *now. Those that replies lacks are down.
func watchOf(now *time.Duration, replies map[string]*pb.HostStatusReply, names ...string) *Watch {
	hosts := []*pb.HostState{{Host: &pb.Host{Name: "self"}}}
	for _, name := range names {
		hosts = append(hosts, &pb.HostState{Host: &pb.Host{Name: name, Drained: name == "drained"}})
	}
	w := NewWatch(nil, hosts, "self")
	w.now = func() time.Duration { return w.began + *now }
	w.ask = func(_ context.Context, h *pb.Host) (*pb.HostStatusReply, error) {
		if replies[h.Name] == nil {
			return nil, errors.New("down")
		}
		return replies[h.Name], nil
	}
	return w
}

func TestSurveyDecides(t *testing.T) {
	type replies = map[string]*pb.HostStatusReply
	for name, c := range map[string]struct {
		hosts         []string
		replies       replies
		since         time.Duration
		migrate, wait bool
	}{
		"a single host":                      {},
		"one of two":                         {[]string{"a"}, replies{"a": idle}, 0, true, false},
		"the others may get the signal soon": {[]string{"a", "b"}, replies{"a": busy, "b": idle}, lateWait - 1, true, true},
		"an ordinary reboot":                 {[]string{"a", "b"}, replies{"a": busy, "b": idle}, lateWait, true, false},
		"two of three, the third may follow": {[]string{"a", "b"}, replies{"a": busy, "b": stopped}, outageWait - 1, false, true},
		"one is off, the third may follow":   {[]string{"a", "b"}, replies{"a": busy}, outageWait - 1, false, true},
		"two of three":                       {[]string{"a", "b"}, replies{"a": busy}, outageWait, false, false},
		"two of four":                        {[]string{"a", "b", "c"}, replies{"a": idle, "b": idle, "c": stopping}, time.Hour, true, true},
		"all, and a guest is slow":           {[]string{"a", "b"}, replies{"a": stopping, "b": stopped}, time.Hour, false, true},
		"all, and the guests are off":        {[]string{"a", "b"}, replies{"a": stopped, "b": stopped}, 0, false, false},
		"a drained host that is off":         {[]string{"a", "drained"}, replies{"a": busy}, lateWait, true, false},
		"a host that has not replied as yet": {[]string{"a", "b"}, replies{"a": idle}, 0, true, false},
	} {
		s := watchOf(&c.since, c.replies, c.hosts...).Survey(t.Context())
		if s.CanMigrate() != c.migrate || s.needed(c.since) != c.wait {
			t.Errorf("%s: %+v: migrate %v, wait %v", name, s, s.CanMigrate(), s.needed(c.since))
		}
	}
}

// One lost reply does not take storage away from a guest that is shutting down, and a host that has
// lost its power is not waited for.
func TestSurveyBridgesLostReplies(t *testing.T) {
	now, replies := time.Hour, map[string]*pb.HostStatusReply{"a": stopping}
	w := watchOf(&now, replies, "a")
	w.Survey(t.Context())
	clear(replies)
	if now += validFor; !w.Survey(t.Context()).needed(now) {
		t.Error("the first lost reply ends the wait")
	}
	if now++; w.Survey(t.Context()).needed(now) {
		t.Error("a host that is down is waited for")
	}
}
