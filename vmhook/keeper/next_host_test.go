package keeper

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/platform"
)

func TestFailedStartTriesTheNextHost(t *testing.T) {
	broken := status.Errorf(status.NotFound, "it is broken")
	for _, c := range []struct {
		name    string
		err     error
		earlier int
		queued  bool
	}{
		{name: "the host's fault", err: platform.Fault(broken), queued: true},
		{name: "the last host but one", err: platform.Fault(broken), earlier: state.MaxFailedStarts - 2, queued: true},
		{name: "the last host", err: platform.Fault(broken), earlier: state.MaxFailedStarts - 1},
		{name: "the VM's fault", err: broken, earlier: 1},
		{name: "a long reason", err: fmt.Errorf("%w%s", broken, strings.Repeat("é", 2100))},
	} {
		h := newFakeHost(t)
		k := h.keeper(time.UnixMilli(0))
		state.Apply(h.kv, &pb.Command{Op: &pb.Command_Housekeeping{Housekeeping: &pb.Housekeeping{Format: state.Format}}})
		q := &pb.VMQueue{Step: state.StepStarting}
		for i := range c.earlier {
			q.FailedStarts = append(q.FailedStarts, state.FailedStart(fmt.Sprint("h", i), broken))
		}
		h.fail["m"] = c.err
		act(k, &pb.RenewReply{Vms: []*pb.VM{h.put("m", 1, "me", false, q)}})
		vm := h.vm("m")
		if vm.Host != "" || (vm.Queue.Step == state.StepQueued) != c.queued || strings.Count(vm.Queue.Reason, "could not start it: it is broken") != c.earlier+1 ||
			len(vm.Queue.FailedStarts) != c.earlier+1 {
			t.Errorf("%s: %v", c.name, vm)
		}
	}
}
