package gateway

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// rebootAndRecover cuts the power, and leaves the next boot the survivors' file of this one.
func (r *rig) rebootAndRecover() {
	r.stop()
	s := &r.g.survivors
	s.boot = "an earlier one"
	r.g.SaveBindings()
	s.awaitSaved(r.patience())
	r.must(os.Rename(s.path, filepath.Join(r.dir, fmt.Sprint("boot", r.boots+1))))
	r.mem = r.mem.Crash(1, 0)
	r.start()
	r.g.Recover(r.patience())
}

func TestRemoteClientOutlivesAReboot(t *testing.T) {
	for flushed, want := range map[bool]status.Kind{false: status.IO, true: status.OK} {
		r := newRig(t, "", 8)
		r.g.Recover(r.patience())
		v := r.attach()
		var client ids.Binding
		r.reconnect("v", &client)
		if r.write(v, 0, 1); flushed {
			r.must(r.g.Close(r.patience()))
		} else {
			v.step(&volume.Fence{Why: "the machine has lost power"})
		}
		r.rebootAndRecover()
		r.expectAnswer(r.connect(r.g.Exports()), flushOp, status.OK)
		r.expectAnswer(r.reconnect("v", &client), flushOp, want)
	}
}

func TestClientThatStaysAwayThroughASecondAttach(t *testing.T) {
	for name, between := range map[string]func(r *rig){
		"detach":   func(r *rig) { r.must(r.g.Detach(r.patience(), "v", true)) },
		"shutdown": func(r *rig) { r.must(r.g.Close(r.patience())); r.killAndRecover() },
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, "", 8)
			r.g.Recover(r.patience())
			v := r.attach()
			var away, later ids.Binding
			r.reconnect("v", &away)
			r.write(v, 0, 1)
			r.g.fenced(v, superseded)
			r.otherWriter(true)
			r.meta.ok(&pb.Command{Op: &pb.Command_Detach{Detach: &pb.Detach{VolumeId: uint64(v.id), Epoch: r.volume().Epoch}}})
			r.attach()
			r.g.NewClient("v")
			r.reconnect("v", &later)
			between(r)
			r.attach()
			r.g.NewClient("v")
			r.expectAnswer(r.reconnect("v", &later), flushOp, status.OK)
			r.expectAnswer(r.reconnect("v", &away), flushOp, status.IO)
		})
	}
}

func TestNewClientOfACloneAfterAReboot(t *testing.T) {
	r := cloneRig(t)
	r.attachClone()
	var client ids.Binding
	r.reconnect("c", &client)
	r.attachClone().step(&volume.Fence{Why: "the machine has lost power"})
	r.stop()
	r.recoverParentUnnoticed()
	r.rebootAndRecover()
	r.expectAnswer(r.openClone(r.g.Exports()), flushOp, status.OK)
	r.expectAnswer(r.reconnect("c", &client), flushOp, status.IO)
}

// recovered returns a rig at state version 8 whose volume is attached after a recovery, and a client from before.
func recovered(t *testing.T, trusted bool) (r *rig, old ids.Binding) {
	r = newRig(t, "", 8)
	r.g.Recover(r.patience())
	r.write(r.attach(), 0, 1)
	r.reconnect("v", &old)
	if trusted {
		r.recoverParentUnnoticed()
	} else {
		r.forceRecovery()
	}
	r.killAndRecover()
	r.attach()
	r.g.NewClient("v")
	return r, old
}

// A new client may come first, and the survivor at any time after it. From state version 9 on, it is refused.
func TestSurvivorOfRecovery(t *testing.T) {
	for _, trusted := range []bool{false, true} {
		r, survivor := recovered(t, trusted)
		var fresh ids.Binding
		r.expectAnswer(r.reconnect("v", &fresh), flushOp, status.OK)
		r.expectAnswer(r.reconnect("v", &survivor), flushOp, status.IO)
		r.expectAnswer(r.reconnect("v", &fresh), flushOp, status.OK)
	}
}

func TestOldReaderConcernsNoOtherClient(t *testing.T) {
	r, reader := recovered(t, false)
	var guest ids.Binding
	r.reconnect("v", &guest)
	r.g.cfg.Users = func(string) int { return 1 }
	r.expectAnswer(r.reconnect("v", &reader), volume.Op{Kind: volume.OpRead, Len: ids.BlockSize, Data: filled(0)}, status.OK)
	if err := r.attach().checkClientInformed(); err != nil {
		t.Errorf("the guest's handover: %v", err)
	}
	r.killAndRecover()
	r.expectAnswer(r.reconnect("v", &guest), flushOp, status.OK)
	r.expectAnswer(r.reconnect("v", &reader), flushOp, status.IO)
}

func TestHandOverWaitsForReturnedSurvivorsError(t *testing.T) {
	for others := range 2 {
		r, survivor := recovered(t, false)
		r.g.cfg.Users = func(string) int { return others }
		client, to := r.reconnect("v", &survivor), Target{Host: "other", Session: "other"}
		if r.g.cfg.Users = func(string) int { return others + 1 }; others > 0 {
			r.expectAnswer(client, volume.Op{Kind: volume.OpWrite, Len: ids.BlockSize, Data: filled(2)}, status.OK)
		}
		if err := r.g.HandOver(r.patience(), []string{"v"}, to); status.Of(err) != status.Held {
			t.Fatalf("the handover with %d other clients: %v", others, err)
		}
		r.expectAnswer(client, flushOp, status.IO)
		r.must(r.g.HandOver(r.patience(), []string{"v"}, to))
	}
}
