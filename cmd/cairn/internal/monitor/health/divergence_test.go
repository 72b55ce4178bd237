package health

import (
	"strings"
	"testing"
)

func TestDivergenceNamesTheMinority(t *testing.T) {
	for name, c := range map[string]struct {
		harm func(m []MetaNode)
		says string // "": no finding
	}{
		"leader":      {func(m []MetaNode) { m[0].Leader, m[0].StateHash = true, "bb" }, "meta-1 has diverged"},
		"busy":        {func(m []MetaNode) { m[1].Applied, m[1].DivergedAt = 8, 5 }, "meta-2 has diverged"},
		"exited":      {func(m []MetaNode) { m[2].State, m[2].DivergedAt = "unreachable", 5 }, "meta-3 has diverged"},
		"stuck":       {func(m []MetaNode) { m[2].StateHash, m[2].Detail = "bb", "disk full" }, "disk full"},
		"no majority": {func(m []MetaNode) { m[0].State, m[2].StateHash = "unreachable", "bb" }, "meta-2 and meta-3"},
		"repaired":    {func(m []MetaNode) { m[1].DivergedAt = 5 }, ""},
		"lagging":     {func(m []MetaNode) { m[1].Applied, m[1].StateHash = 8, "bb" }, ""},
	} {
		w := healthyCluster()
		c.harm(w.Meta)
		got := divergenceHealth(w)
		if len(got) != min(1, len(c.says)) || len(got) == 1 && !strings.Contains(got[0].What+got[0].Means, c.says) {
			t.Errorf("%s: %+v, want %q", name, got, c.says)
		}
	}
}

func TestLearnerDoesNotHideTheMajority(t *testing.T) {
	w := healthyCluster()
	w.Meta[0].StateHash = "bb"
	w.Meta = append(w.Meta, MetaNode{Name: "meta-4", Role: "learner", State: "unreachable"})
	if got := divergenceHealth(w); len(got) != 1 || !strings.Contains(got[0].What, "meta-1 has diverged") {
		t.Errorf("%+v", got)
	}
}

// If an upgrade restarted a node of the majority now, no majority would be left.
func TestDivergedNodeIsBehind(t *testing.T) {
	w := healthyCluster()
	w.Meta[1].StateHash = "bb"
	for i, want := range []string{"", "meta-2 has diverged from the other metadata nodes", ""} {
		if got := w.Behind(Machine{Meta: w.Meta[i : i+1]}, 0); got != want {
			t.Errorf("%s: %q, want %q", w.Meta[i].Name, got, want)
		}
	}
}

// A restore refuses a directory that is in use, and a running host would keep serving the old state.
func TestAdviceWithoutMajorityHasEveryStep(t *testing.T) {
	rest := statesDiffer(MetaNode{}, MetaNode{}).Next
	for _, step := range []string{"stop all hosts", "cairn meta backup", "stop all metadata nodes", "directory away", "cairn meta restore", "cairn volume trust"} {
		var found bool
		if _, rest, found = strings.Cut(rest, step); !found {
			t.Fatalf("%q is missing or out of order", step)
		}
	}
}
