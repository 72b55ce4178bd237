package host

import (
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chunk/mount"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/proto/pb"
)

func TestPaceOfADisk(t *testing.T) {
	looks := func(n int, ages ...time.Duration) []time.Duration { return slices.Repeat(ages, n) }
	var hang []time.Duration
	for age := range hungAfter/time.Second + 1 {
		hang = append(hang, age*time.Second)
	}
	for name, c := range map[string]struct {
		oldest []time.Duration
		want   diskPace
	}{
		"busy":                    {looks(200, 900*time.Millisecond), paceNormal},
		"a stall of 15 s":         {hang[:16], paceNormal},
		"the process was paused":  {slices.Concat(looks(60, 0), looks(3, time.Hour)), paceNormal},
		"often slow":              {looks(20, 0, 2*time.Second), paceSlow},
		"always slow":             {looks(200, 29*time.Second), paceSlow},
		"slow, then briefly idle": {slices.Concat(looks(20, time.Second), looks(50, 0)), paceSlow},
		"hung":                    {hang, paceHung},
		"just after a hang":       {slices.Concat(hang, looks(1, 0)), paceSlow},
		"a minute after a hang":   {slices.Concat(hang, looks(60, 0)), paceNormal},
	} {
		late, got := lateLooks(0), paceNormal
		for _, oldest := range c.oldest {
			got = late.add(oldest, got)
		}
		if got != c.want {
			t.Errorf("%s: pace %d, want %d", name, got, c.want)
		}
	}
}

// delayedAt returns a timing in which the disk at a path has an operation of the given age, and the others none.
func delayedAt(path string, age *atomic.Int64) diskTiming {
	timing := usualTiming
	timing.close = time.Minute
	timing.oldest = func(s *mount.Store) time.Duration {
		if s.Path() != path {
			return 0
		}
		return time.Duration(age.Load())
	}
	return timing
}

// awaitEvent waits for an event that names the disk at a path.
func (s *site) awaitEvent(event, path string) {
	s.t.Helper()
	eventually(s.t, "an event says: "+event, func() bool {
		rep, _ := s.admin.Query(s.t.Context(), &pb.QueryRequest{Q: &pb.QueryRequest_Events{Events: &pb.Events{}}})
		return slices.ContainsFunc(rep.GetEvents(), func(e *pb.Event) bool {
			return strings.Contains(e.What, event) && strings.Contains(e.What, path+", ") && strings.Contains(e.What, "serial")
		})
	})
}

// A slow and a hung store each have a state and an event, and get no chunks, until their disk recovers.
func TestSlowAndHungStoresAreReportedAndAvoided(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	var age atomic.Int64
	bad, good := s.path("bad"), s.path("good")
	timing := delayedAt(bad, &age)
	timing.look = 5 * time.Millisecond
	cfg := s.config("host-1", 1, bad, good)
	cfg.Stores[0].Size = "4G" // so that placement prefers it
	s.must(cfg.Check())
	h, err := startTimed(t.Context(), cfg, slog.New(slog.DiscardHandler), timing)
	s.must(err)
	defer func() { age.Store(0); s.must(h.Close()) }()
	id := s.probe(bad).Label.ID
	becomes := func(oldest time.Duration, state string, up bool, event string) {
		t.Helper()
		age.Store(int64(oldest))
		eventually(t, "the store is "+state, func() bool {
			c, err := h.queryCluster(t.Context())
			return err == nil && strings.HasPrefix(health.StateOf(c.stores[id].Usage), state) && c.stores[id].Up == up
		})
		s.awaitEvent(event, bad)
	}
	avoided := func(name string) {
		t.Helper()
		_, err := s.admin.Do(t.Context(), &pb.Command{Op: &pb.Command_CreateVolume{CreateVolume: &pb.CreateVolume{Name: name, SizeBytes: 64 << 20, Replicas: 1}}})
		s.must(err)
		dev := serve(t, s.admin, name, "host-1")
		_, err = dev.WriteAt(siteText, 0)
		s.must(err)
		s.must(dev.Close())
		v, err := s.admin.Volume(t.Context(), name)
		if s.must(err); len(v.Members) != 1 || string(v.Members[0].Store) == string(id[:]) {
			t.Errorf("volume %s is on %v", name, v.Members)
		}
	}
	becomes(lateAfter, "slow", true, "its disk is slow")
	avoided("a")
	becomes(hungAfter, "hung", false, "its disk hangs")
	avoided("b")
	becomes(0, "ok", true, "responds normally again")
}
