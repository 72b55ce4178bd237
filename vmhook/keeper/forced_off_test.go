package keeper

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// deafHost has guests that ignore the power button.
type deafHost struct {
	*fakeHost
	notes []string
}

func (h *deafHost) Stop(ctx context.Context, name string, force bool) error {
	if !force {
		return status.Errorf(status.Timeout, "it has not shut down")
	}
	return h.fakeHost.Stop(ctx, name, true)
}

func (h *deafHost) Do(ctx context.Context, cmd *pb.Command) (*pb.Result, error) {
	if n := cmd.GetNote(); n != nil {
		h.notes = append(h.notes, n.What)
	}
	return h.fakeHost.Do(ctx, cmd)
}

func withDeafGuest(t *testing.T, q *pb.VMQueue) (*deafHost, *Keeper) {
	h := &deafHost{fakeHost: newFakeHost(t)}
	k := h.keeper(time.UnixMilli(0))
	k.cfg.Machines, k.cfg.Meta = h, h
	h.put("a", 1, "me", false, q)
	h.runs["a"] = "running"
	return h, k
}

func (h *deafHost) wantForcedOff() {
	h.t.Helper()
	if h.runs["a"] != "" || len(h.notes) != 1 || !strings.HasPrefix(h.notes[0], "VM a: forced off, because") {
		h.t.Errorf("the machine is %q, and the events are %q", h.runs["a"], h.notes)
	}
}

func TestEvictionLeavesADeafGuestRunning(t *testing.T) {
	for _, q := range []*pb.VMQueue{{Step: state.StepEvicting, NextHost: "other", Cold: true}, {Step: state.StepEvicting}} {
		h, k := withDeafGuest(t, q)
		act(k, &pb.RenewReply{Vms: []*pb.VM{h.vm("a")}})
		h.check("a", "me", "running", "", "running")
		if !h.vm("a").GetQueue().GetStayed() {
			t.Errorf("after %v, the scheduler may preempt it again", q)
		}
	}
}

func TestOnlyTheOrdersTimeoutCutsThePower(t *testing.T) {
	h, k := withDeafGuest(t, nil)
	late, cancel := context.WithDeadline(t.Context(), time.Unix(1, 0))
	defer cancel()
	if forced, err := k.StopFor(late, "a", &pb.StopOrder{TimeoutMs: 1000}); forced || err == nil || h.runs["a"] == "" {
		t.Fatalf("after the caller's deadline: forced %v, %v", forced, err)
	}
	if forced, err := k.StopFor(t.Context(), "a", &pb.StopOrder{TimeoutMs: 1000}); !forced || err != nil {
		t.Errorf("forced %v, %v", forced, err)
	}
	h.wantForcedOff()
}
