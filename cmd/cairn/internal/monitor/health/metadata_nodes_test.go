package health

import (
	"slices"
	"strings"
	"testing"
)

func TestSlowAndWaitingMetadataNodesAreNamed(t *testing.T) {
	for want, change := range map[string]func(*MetaNode){
		"meta-2 has a slow disk: a write to /srv/meta takes 800ms": func(m *MetaNode) { m.Dir, m.WriteMs = "/srv/meta", 812 },
		"meta-2 has stepped aside: its disk is full":               func(m *MetaNode) { m.State, m.Detail = "stalled", "its disk is full" },
		"meta-2 was restored from a backup and has not joined":     func(m *MetaNode) { m.State = "restored" },
	} {
		w := healthyCluster()
		change(&w.Meta[1])
		found := Findings(w, now)
		if !slices.ContainsFunc(found, func(f Finding) bool { return f.Severity == Warning && strings.Contains(f.What, want) }) {
			t.Errorf("%q is not in %v", want, found)
		}
	}
}

// A new leader does not know yet that the node has diverged.
func TestRepairIsNotTakenForDeletedFiles(t *testing.T) {
	w := healthyCluster()
	w.Meta[1].Detail = "cannot copy the majority's state"
	if found := metaNodeHealth(w); len(found) > 0 {
		t.Error(found)
	}
}
