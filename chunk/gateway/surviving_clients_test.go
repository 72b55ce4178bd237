package gateway

import (
	"log/slog"
	"path/filepath"
	"testing"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// crashed returns a rig whose volume has been reattached after its process was killed.
func crashed(t *testing.T, keepsWrites, stageLost bool) *rig {
	r := newRig(t, "", 7)
	r.write(r.attach(), 0, 1)
	if r.stop(); keepsWrites {
		r.boots--
	} else {
		r.mem = r.mem.Crash(1, 0)
	}
	r.start()
	r.g.cfg.StageLost = func() bool { return stageLost }
	r.g.Recover(r.patience())
	return r
}

func (r *rig) connect(x volume.Exports) volume.Target {
	r.t.Helper()
	target, err := x.Open("v")
	r.must(err)
	return target
}

func (r *rig) expectAnswer(target volume.Target, op volume.Op, want status.Kind) {
	r.t.Helper()
	w := make(waiter, 1)
	op.User = w
	target.Submit([]*volume.Op{&op})
	select {
	case got := <-w:
		if got != want {
			r.t.Errorf("operation %d with FUA %v: %v, want %v", op.Kind, op.FUA, got, want)
		}
	case <-r.patience().Done():
		r.t.Fatalf("no answer to operation %d", op.Kind)
	}
}

var flushOp = volume.Op{Kind: volume.OpFlush}

func TestSurvivorsFlushFailsAfterLostWrites(t *testing.T) {
	r := crashed(t, false, true)
	r.attach() // as the adoption of a VM does
	first, second := r.connect(r.g.Exports()), r.connect(r.g.Exports())
	write := volume.Op{Kind: volume.OpWrite, Len: ids.BlockSize, Data: filled(2)}
	r.expectAnswer(first, write, status.OK)
	r.expectAnswer(first, flushOp, status.IO)
	r.expectAnswer(first, flushOp, status.IO)
	write.FUA = true
	r.expectAnswer(second, write, status.IO)
	r.expectAnswer(r.connect(r.g.Exports()), flushOp, status.OK)
}

func TestSurvivorCannotRetryOnNewTarget(t *testing.T) {
	r := crashed(t, false, true)
	for range 2 {
		r.expectAnswer(r.connect(r.g.RetryingExports()), flushOp, status.IO)
	}
	r.g.NewClient("v")
	r.expectAnswer(r.connect(r.g.RetryingExports()), flushOp, status.OK)
}

func TestFlushAfterOrdinaryCrash(t *testing.T) {
	for name, x := range map[string]struct{ keepsWrites, stageLost, newClient bool }{
		"kill":                       {keepsWrites: true},
		"another store's stage lost": {keepsWrites: true, stageLost: true},
		"reboot":                     {},
		"new client":                 {stageLost: true, newClient: true},
	} {
		t.Run(name, func(t *testing.T) {
			r := crashed(t, x.keepsWrites, x.stageLost)
			if x.newClient {
				r.g.NewClient("v")
			}
			r.expectAnswer(r.connect(r.g.Exports()), flushOp, status.OK)
		})
	}
}

// An external client outlives even a reboot.
func TestExternalSurvivorsFlushFails(t *testing.T) {
	for _, x := range []struct{ reattached, survives bool }{{true, true}, {false, true}, {true, false}} {
		r := newRig(t, "", 7)
		v, err := r.g.AttachFor(r.patience(), "v", "laptop", 0, false)
		r.must(err)
		r.write(v, 0, 1)
		r.restart()
		if x.reattached {
			r.g.Recover(r.patience())
		} else { // as on another host
			close(r.g.recovered)
		}
		after, want := uint32(0), status.OK
		if x.survives {
			after, want = r.volume().Epoch, status.IO
		}
		_, err = r.g.AttachFor(r.patience(), "v", "laptop", after, false)
		r.must(err)
		r.expectAnswer(r.connect(r.g.Exports()), flushOp, want)
	}
}

func TestSurvivorsErrorOutlastsRestart(t *testing.T) {
	r := crashed(t, false, true)
	r.attach()
	r.killAndRecover()
	r.expectAnswer(r.connect(r.g.Exports()), flushOp, status.IO)
	r.killAndRecover()
	r.expectAnswer(r.connect(r.g.Exports()), flushOp, status.OK)
}

func (r *rig) killAndRecover() {
	r.stop()
	r.boots--
	r.start()
	r.g.Recover(r.patience())
}

// remotePowerLoss makes the store claim that it has lost power, although the gateway's machine has not.
func (r *rig) remotePowerLoss() {
	r.inject(faults{reply: func(rep *wire.Reply) {
		if rep.Kind == wire.Seal {
			rep.Flags &^= wire.FlagIntact
		}
	}})
}

func TestSurvivorOfRestartAndRemotePowerLoss(t *testing.T) {
	for flushed, want := range map[bool]status.Kind{false: status.IO, true: status.OK} {
		r := newRig(t, "", 7)
		r.g.NewClient("v")
		if r.write(r.attach(), 0, 1); flushed {
			r.must(r.g.Close(r.patience()))
		} else {
			r.attach().step(&volume.Fence{Why: "every replica has lost power"})
		}
		r.stop()
		r.boots--
		r.start()
		r.remotePowerLoss()
		r.g.Recover(r.patience())
		r.expectAnswer(r.connect(r.g.Exports()), flushOp, want)
	}
}

func TestSurvivorOfEndedEpoch(t *testing.T) {
	for name, x := range map[string]struct {
		returns, announced bool
		want               status.Kind
	}{
		"client without a binding": {false, false, status.IO},
		"reconnecting client":      {true, true, status.IO},
		"new client":               {false, true, status.OK},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, "", 7)
			r.g.Recover(r.patience())
			v := r.attach()
			var client ids.Binding
			r.reconnect("v", &client)
			r.write(v, 0, 1)
			r.remotePowerLoss()
			v.step(&volume.Fence{Why: "every replica has lost power"})
			if r.attach(); x.announced {
				r.g.NewClient("v")
			}
			if !x.returns {
				client = ids.Binding{}
			}
			r.expectAnswer(r.reconnect("v", &client), flushOp, x.want)
		})
	}
}

func TestRebootEndsSurvivors(t *testing.T) {
	var before, after survivors
	before.load(filepath.Join(t.TempDir(), "file"), slog.Default())
	before.boot = "an earlier one"
	before.set("v", affectedSurvivor)
	before.awaitSaved(t.Context())
	if after.load(before.path, slog.Default()); len(after.inherited) > 0 {
		t.Errorf("inherited %v", after.inherited)
	}
}

// Another writer has gone on without the client's unflushed writes, and left the replicas intact.
func TestSurvivorOfLossInAnotherEpoch(t *testing.T) {
	for name, x := range map[string]struct {
		loses, returns bool
		restarts       int
		want           status.Kind
	}{
		"loss":                {true, true, 0, status.IO},
		"restarts":            {true, true, 2, status.IO},
		"restart, no loss":    {false, true, 1, status.OK},
		"restart, new client": {true, false, 1, status.OK},
		"no loss":             {false, true, 0, status.OK},
		"new client":          {true, false, 0, status.OK},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, "", 8)
			r.g.Recover(r.patience())
			v := r.attach()
			var client ids.Binding
			if r.reconnect("v", &client); !x.returns {
				client = ids.Binding{}
			}
			r.write(v, 0, 1)
			r.g.fenced(v, superseded)
			r.otherWriter(x.loses)
			r.meta.ok(&pb.Command{Op: &pb.Command_Detach{Detach: &pb.Detach{VolumeId: uint64(v.id), Epoch: r.volume().Epoch}}})
			for range x.restarts {
				r.killAndRecover()
				r.g.NewClient("other") // rewrites the file
			}
			r.attach()
			r.g.NewClient("v")
			r.expectAnswer(r.reconnect("v", &client), flushOp, x.want)
		})
	}
}

// otherWriter commits an epoch of another host.
func (r *rig) otherWriter(losesUnflushed bool) {
	r.meta.ok(&pb.Command{Op: &pb.Command_Attach{Attach: &pb.Attach{Volume: "v", Host: "other", Session: "other", Takeover: true}}})
	v := r.volume()
	change := &pb.MemberChange{VolumeId: v.Id, Epoch: v.Epoch, Revision: v.Revision, LosesUnflushed: losesUnflushed}
	r.meta.ok(&pb.Command{Op: &pb.Command_ChangeMembers{ChangeMembers: &pb.ChangeMembers{Changes: []*pb.MemberChange{change}}}})
}

func TestHandOverWaitsForSurvivorsError(t *testing.T) {
	r := crashed(t, false, true)
	r.attach()
	r.g.cfg.Users = func(string) int { return 1 }
	client, to := r.connect(r.g.Exports()), Target{Host: "other", Session: "other"}
	if err := r.g.HandOver(r.patience(), []string{"v"}, to); status.Of(err) != status.Held {
		t.Fatalf("the handover: %v", err)
	}
	r.expectAnswer(client, flushOp, status.IO)
	r.must(r.g.HandOver(r.patience(), []string{"v"}, to))
}

func TestHandOverWaitsForRestartOfRetryingSurvivor(t *testing.T) {
	r := crashed(t, false, true)
	r.attach()
	r.g.cfg.HasDevice = func(string) bool { return true } // it is idle, and has not reopened the volume
	to := Target{Host: "other", Session: "other"}
	if err := r.g.HandOver(r.patience(), []string{"v"}, to); status.Of(err) != status.Held {
		t.Fatalf("the handover: %v", err)
	}
	r.g.NewClient("v")
	r.must(r.g.HandOver(r.patience(), []string{"v"}, to))
}

func TestExternalSurvivorOfALossOnAnotherHost(t *testing.T) {
	for since, want := range map[uint32]status.Kind{0: status.OK, 5: status.IO, 6: status.OK} {
		r := newRig(t, "", 7)
		r.g.Recover(r.patience())
		v, err := r.g.AttachFor(r.patience(), "v", "laptop", 0, false)
		r.must(err)
		r.write(v, 0, 1)
		v.lossEpoch = 6
		v.ClientSince(since)
		r.expectAnswer(r.connect(r.g.Exports()), flushOp, want)
	}
}
