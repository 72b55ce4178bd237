package keeper

import (
	"context"
	"testing"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

func TestKeeperEndsAMachineOnlyOnFreshEvidence(t *testing.T) {
	unreachable, cancel := context.WithCancel(t.Context())
	cancel()
	pid := int64(0)
	for name, c := range map[string]struct {
		ctx     context.Context
		replace int64 // 1: a new machine appears while the metadata is asked
		left    string
	}{
		"removed":              {t.Context(), 0, ""},
		"metadata unreachable": {unreachable, 0, "running"},
		"started again":        {t.Context(), 1, "running"},
	} {
		h := newFakeHost(t)
		h.runs["a"] = "running"
		New(Config{Host: "me", Machines: h, Meta: h, Report: func(string) *pb.MachineReport {
			pid += c.replace
			return &pb.MachineReport{Pid: pid}
		}}).unwanted(c.ctx, "a")
		if h.runs["a"] != c.left {
			t.Errorf("%s: the machine is %q", name, h.runs["a"])
		}
	}
}

func TestKeeperRestartsAMachineThatIsLargerThanItsVM(t *testing.T) {
	h := newFakeHost(t)
	h.put("a", 1, "me", false, nil)
	h.runs["a"] = "running"
	New(Config{Host: "me", Machines: h, Meta: h, Report: func(string) *pb.MachineReport { return &pb.MachineReport{Cpus: 2} }}).unwanted(t.Context(), "a")
	h.check("a", "me", "running", state.StepStarting, "")
}
