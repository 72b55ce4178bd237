package policy

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// nightly snapshots hourly, and backs up at 02:00.
func nightly() *pb.ProtectionPolicy {
	at := uint32(2 * 3600)
	return &pb.ProtectionPolicy{Name: "p", Selector: &pb.PolicySelector{All: true}, EverySeconds: 3600, Keep: map[string]uint32{"hourly": 24},
		Repository: "r", BackupEverySeconds: daySeconds, BackupAtSeconds: &at, KeepBackups: map[string]uint32{"daily": 7, "weekly": 4, "monthly": 3}}
}

// runIfDue does a whole run with its retention, and reports whether one was due.
func runIfDue(p *pb.ProtectionPolicy, r *pb.Protection, now Now) bool {
	if !RunDue(p, r, now) {
		return false
	}
	Begin(p, r, &pb.PolicyRun{Name: NextName(r, now), Backup: BackupDue(p, r, now)}, 1, now)
	TookSnapshot(p, r, nil, now)
	BackedUp(p, r)
	for _, point := range ExpiredSnapshots(p, r, now.Clock) {
		Drop(r.Snapshots, point.Sequence, false)
	}
	for _, point := range ExpiredBackups(p, r, now.Clock) {
		Drop(r.Backups, point.Sequence, false)
	}
	EndRun(r, &pb.PolicyOutcome{})
	return true
}

func TestNightlyPolicyKeepsTheFirstOfEachDayWeekAndMonth(t *testing.T) {
	for volume := range uint64(8) { // each has another place in the hour
		p, r := nightly(), NewRecord("p", &pb.PolicySubject{VolumeId: volume}, 0)
		start, end := time.Date(2029, 11, 20, 22, 17, 0, 0, time.UTC), time.Date(2030, 3, 13, 12, 0, 0, 0, time.UTC)
		for at := start; at.Before(end); at = at.Add(7 * time.Minute) {
			runIfDue(p, r, Now{at.UnixNano(), int64(at.Sub(start))})
		}
		var days []string
		for _, point := range r.Backups.Points {
			at := time.Unix(0, point.UnixNs).UTC()
			if days = append(days, at.Format("01-02")); at.Hour() != 2 && (at.Hour() != 3 || at.Minute() >= 7) {
				t.Errorf("a backup at %v", at)
			}
		}
		const want = "01-01 02-01 02-18 02-25 03-01 03-04 03-07 03-08 03-09 03-10 03-11 03-12 03-13"
		if got := strings.Join(days, " "); got != want || len(r.Snapshots.Points) != 24 || r.Missed > 0 {
			t.Errorf("volume %d: backups of %s, %d snapshots, %d missed runs", volume, got, len(r.Snapshots.Points), r.Missed)
		}
	}
}

func TestClocksCauseNeitherABurstNorAGap(t *testing.T) {
	const year = 365 * day
	rng := rand.New(rand.NewPCG(1, 2))
	for name, wall := range map[string]func(clock time.Duration) time.Duration{
		"stands still":     func(time.Duration) time.Duration { return 60 * year },
		"runs backwards":   func(clock time.Duration) time.Duration { return 60*year - clock },
		"a day per minute": func(clock time.Duration) time.Duration { return clock * 24 * 60 },
		"before 1970":      func(clock time.Duration) time.Duration { return clock - year },
		"jumps by years":   func(time.Duration) time.Duration { return time.Duration(rng.Int64N(int64(200*year))) - 100*year },
	} {
		p, r := nightly(), NewRecord("p", &pb.PolicySubject{VolumeId: 1}, 0)
		var last time.Duration
		for clock := time.Duration(0); clock < 10*day; clock += time.Minute {
			ran := runIfDue(p, r, Now{int64(wall(clock)), int64(clock)})
			if apart := clock - last; ran && r.Sequence > 2 && apart < 30*time.Minute || apart > 91*time.Minute {
				t.Fatalf("the clock %s: %v between runs", name, apart)
			}
			if ran {
				last = clock
			}
		}
		if oldest := time.Duration(r.Backups.Points[0].ClockNs); last-oldest < 3*day || len(r.Backups.Points) < 7 {
			t.Errorf("the clock %s: %d backups reach back %v", name, len(r.Backups.Points), last-oldest)
		}
	}
}

func TestShorterRetentionWaitsForADay(t *testing.T) {
	p := nightly()
	set := func(hourly uint32, clock time.Duration) {
		next := nightly()
		next.Keep["hourly"] = hourly
		next.Former = Former(p, next, int64(clock))
		p = next
	}
	expect := func(clock time.Duration, want uint32) {
		t.Helper()
		if keep, _ := Retention(p, int64(clock)); keep["hourly"] != want {
			t.Errorf("after %v: hourly=%d, want %d", clock, keep["hourly"], want)
		}
	}
	set(10, 0)
	expect(day-1, 24)
	set(10, 20*time.Hour) // any other change does not prolong the delay
	expect(day, 10)
	set(1, 23*time.Hour)
	expect(46*time.Hour, 24)
	expect(47*time.Hour, 1)
	set(30, 48*time.Hour)
	expect(48*time.Hour, 30)
}

func TestSelect(t *testing.T) {
	prod := map[string]string{"env": "prod"}
	volumes := []*pb.Volume{{Name: "db", Tags: prod}, {Name: "web-os"}, {Name: "web-data", Tags: prod}, {Name: "acme.x", Tenant: "acme", Tags: prod},
		{Name: "debian", Layers: []*pb.Layer{{Name: "image"}}, Tags: map[string]string{"cairn.image": "d", "env": "prod"}}, {Name: "scratch"}}
	for i, v := range volumes {
		v.Id = uint64(i + 1)
	}
	inv := Inventory{Volumes: volumes, VMs: []Subject{OfVM(&pb.VM{Name: "web"}, volumes[1:3])}}
	for _, c := range []struct {
		owner string
		s     *pb.PolicySelector
		want  string
	}{
		{"", &pb.PolicySelector{Tags: prod}, "[VM web volume db volume acme.x] 0"},
		{"", &pb.PolicySelector{All: true, Metadata: true}, "[the metadata VM web volume db volume acme.x volume scratch] 0"},
		{"", &pb.PolicySelector{Tags: prod, Tenant: "acme"}, "[volume acme.x] 0"},
		{"", &pb.PolicySelector{Tags: map[string]string{"env": ""}}, "[] 0"},
		{"", &pb.PolicySelector{Volumes: []string{"web-data", "debian", "gone"}}, "[volume web-data volume debian] 1"},
		{"", &pb.PolicySelector{Volumes: []string{"web-data"}, Vms: []string{"web"}}, "[VM web] 0"},
		{"", &pb.PolicySelector{All: true, Without: []string{"scratch", "web-data", "typo"}}, "[VM web volume db volume acme.x] 1"},
		{"acme", &pb.PolicySelector{All: true, Volumes: []string{"db"}, Vms: []string{"web"}}, "[volume acme.x] 2"},
	} {
		subjects, missing := Select(&pb.ProtectionPolicy{Tenant: c.owner, Selector: c.s}, inv)
		if got := fmt.Sprint(subjects, len(missing)); got != c.want {
			t.Errorf("%v of %q: %s, want %s", c.s, c.owner, got, c.want)
		}
	}
}

func TestCheckSaysWhatIsWrong(t *testing.T) {
	if err := Check(nightly()); err != nil {
		t.Fatal(err)
	}
	for says, edit := range map[string]func(p *pb.ProtectionPolicy){
		"selects nothing":       func(p *pb.ProtectionPolicy) { p.Selector = nil },
		"cannot be combined":    func(p *pb.ProtectionPolicy) { p.Selector.Tenant = "acme" },
		"dayly=7 is not valid":  func(p *pb.ProtectionPolicy) { p.Keep["dayly"] = 7 },
		"daily=0 is not valid":  func(p *pb.ProtectionPolicy) { p.Keep["daily"] = 0 },
		"the limit is 256":      func(p *pb.ProtectionPolicy) { p.Keep["daily"] = 1<<32 - 1 },
		"need a repository":     func(p *pb.ProtectionPolicy) { p.Repository = "" },
		"how many backups":      func(p *pb.ProtectionPolicy) { p.KeepBackups = nil },
		"between 1s and 366d":   func(p *pb.ProtectionPolicy) { p.EverySeconds = 0 },
		"between 1m0s and 366d": func(p *pb.ProtectionPolicy) { p.Tenant, p.EverySeconds = "acme", 10 },
		"must be a multiple":    func(p *pb.ProtectionPolicy) { p.EverySeconds = 7 * 3600 },
		"whole days":            func(p *pb.ProtectionPolicy) { p.BackupEverySeconds = 3600 },
		"at most 32 bytes":      func(p *pb.ProtectionPolicy) { p.Name = strings.Repeat("p", 33) },
	} {
		p := nightly()
		edit(p)
		if err := Check(p); !slices.Contains([]status.Kind{status.Invalid, status.TooBig}, status.Of(err)) || !strings.Contains(err.Error(), says) {
			t.Errorf("%v, want an error with %q", err, says)
		}
	}
}

func TestNothingExpiresWithoutANewerGoodPoint(t *testing.T) {
	s := &pb.PointSeries{Points: []*pb.RecoveryPoint{{Sequence: 1, Complete: true, Bad: true}, {Sequence: 2, Complete: true, Bad: true}, {Sequence: 3}}}
	if got := expired(s, nil); len(got) > 0 {
		t.Errorf("without a good point, %v expire", got)
	}
	if s.Points[2].Complete = true; len(expired(s, nil)) != 2 {
		t.Errorf("with one, %v expire", expired(s, nil))
	}
}
