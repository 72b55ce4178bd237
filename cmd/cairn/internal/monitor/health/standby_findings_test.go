package health

import (
	"strings"
	"testing"

	"github.com/cairnstore/cairn/meta/policy"
)

// The cluster has no policy, as after `cairn protect rm`.
func TestStandbyFindings(t *testing.T) {
	for _, c := range []struct {
		standby Standby
		says    string
		exit    int
	}{
		{Standby{State: policy.StandbyFollowing}, "", 0},
		{Standby{State: policy.StandbyActive}, "", 0},
		{Standby{State: policy.StandbyDemoting, Task: 7}, "", 0},
		{Standby{State: policy.StandbyReady}, "`cairn standby promote web`", 0},
		{Standby{State: policy.StandbyDemoted}, "promote it in the other cluster", 0},
		{Standby{State: policy.StandbyFollowing, Problem: "its date is wrong"}, "its date is wrong", 0},
		{Standby{State: policy.StandbyDeleted}, "has deleted VM web", 0},
		{Standby{State: policy.StandbyFollowing, Omitted: "kernel"}, "VM web: kernel", 0},
		{Standby{State: policy.StandbyFollowing, Overdue: true, Point: &PointAge{AgeSeconds: 600}}, "VM web: its data is 10m old", 1},
		{Standby{State: policy.StandbyPending, Overdue: true}, "no data yet", 1},
		{Standby{State: policy.StandbyUnfollowed, Overdue: true}, "no policy updates", 1},
		{Standby{State: policy.StandbyDemoting, Successor: "b"}, "demote web --to b`", 1},
		{Standby{State: policy.StandbyDemoting}, "demote web --force`", 1},
		{Standby{State: policy.StandbyActive, Unprotected: true}, "no policy backs up", 1},
		{Standby{State: policy.StandbySplitBrain, Rival: "b"}, "also active in cluster b", 2},
	} {
		c.standby.Kind, c.standby.Name = "vm", "web"
		w := &Cluster{}
		w.Find((&Protection{Standbys: []Standby{c.standby, c.standby}}).Findings()...)
		if len(w.Evidence) != min(len(c.says), 1) || w.ExitCode() != c.exit || c.says != "" && !strings.Contains(w.Evidence[0].What+w.Evidence[0].Next, c.says) {
			t.Errorf("%+v: want %q with exit status %d: %v", c.standby, c.says, c.exit, w.Evidence)
		}
	}
}

func TestOverdueStandbyIsReportedOnce(t *testing.T) {
	w := &Protection{Policies: []Policy{{Name: "dr", From: "a", Subjects: []Subject{{Name: "db", Selected: true, SnapshotOverdue: true}}}},
		Standbys: []Standby{{Name: "db", Policy: "dr", State: policy.StandbyFollowing, Overdue: true}}}
	if fs := w.Findings(); len(fs) != 1 || fs[0].Code != "standby-overdue" {
		t.Errorf("the findings are %v", fs)
	}
}
