package backupops

import (
	"testing"

	"github.com/cairnstore/cairn/meta/policy"
	"github.com/cairnstore/cairn/proto/pb"
)

func TestSetPolicyDerivesTheIntervalsThatWereNotGiven(t *testing.T) {
	const hour, day = hourSeconds, daySeconds
	text := func(s string) *string { return &s }
	seconds := func(n int64) *int64 { return &n }
	keep := map[string]uint32{"daily": 7}
	snapshots, backups := SetPolicy{Keep: keep}, SetPolicy{Repository: text("r"), KeepBackups: keep}
	for name, c := range map[string]struct {
		steps              []SetPolicy
		every, backupEvery int64
	}{
		"snapshots":               {[]SetPolicy{snapshots}, hour, 0},
		"backups":                 {[]SetPolicy{backups}, day, day},
		"backups added":           {[]SetPolicy{snapshots, backups}, hour, hour},
		"each run stays a backup": {[]SetPolicy{snapshots, backups, {EverySeconds: seconds(2 * hour)}}, 2 * hour, 2 * hour},
		"at a time of day":        {[]SetPolicy{snapshots, backups, {BackupAt: text("02:00")}}, hour, day},
		"nightly stays nightly":   {[]SetPolicy{backups, {BackupAt: text("02:00")}, {Keep: keep, EverySeconds: seconds(hour)}}, hour, day},
		"only backups, oftener":   {[]SetPolicy{backups, {BackupEverySeconds: seconds(6 * hour)}}, 6 * hour, 6 * hour},
		"backups ended":           {[]SetPolicy{snapshots, backups, {DrillEverySeconds: seconds(day)}, {Repository: text("")}}, hour, 0},
	} {
		p := &pb.ProtectionPolicy{Name: "p", Selector: &pb.PolicySelector{All: true}}
		for _, r := range c.steps {
			if err := r.applyTo(p); err != nil || policy.Check(p) != nil {
				t.Fatalf("%s: %v, %v", name, err, policy.Check(p))
			}
		}
		if p.EverySeconds != c.every || p.BackupEverySeconds != c.backupEvery {
			t.Errorf("%s: %v", name, p)
		}
	}
}

// A run that was under way before the request holds older data, so its end is not the result.
func TestRequestedRunIsNotConfusedWithAnEarlierOne(t *testing.T) {
	a := &awaited{}
	for i, job := range []*pb.PolicyJob{
		{Requested: true, Task: 7},
		{Requested: true, Ended: 1, Last: &pb.PolicyOutcome{Task: 7}},
		{Task: 8, Ended: 1, Last: &pb.PolicyOutcome{Task: 7}},
		{Task: 9, Ended: 2, Last: &pb.PolicyOutcome{Task: 8, Failed: true, Reason: "full"}},
	} {
		over, failure := a.observe(&pb.ProtectionStatus{Selected: true, Record: &pb.Protection{Run: job}}, false)
		if last := i == 3; over != last || (failure == "full") != last {
			t.Fatalf("step %d: %v, %q", i, over, failure)
		}
	}
}
