package gateway

import (
	"context"
	"errors"
	"testing"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// reconnect opens an export for a client with a binding, and updates that.
func (r *rig) reconnect(name string, client *ids.Binding) volume.Target {
	r.t.Helper()
	target, now, err := r.g.Exports().OpenBound(name, *client)
	r.must(err)
	*client = now
	return target
}

func (r *rig) expectOtherData(name string, client ids.Binding) {
	r.t.Helper()
	if _, _, err := r.g.Exports().OpenBound(name, client); !errors.Is(err, ids.ErrOtherData) {
		r.t.Errorf("the earlier client of %s gets %v", name, err)
	}
}

// reuseName gives the name of the detached volume to a new one.
func (r *rig) reuseName() {
	r.meta.ok(&pb.Command{Op: &pb.Command_RenameVolume{RenameVolume: &pb.RenameVolume{Volume: "v", Name: "old"}}})
	r.meta.ok(&pb.Command{Op: &pb.Command_CreateVolume{CreateVolume: &pb.CreateVolume{Name: "v", SizeBytes: 2 << 20, ChunkBytes: 1 << 20, Replicas: 1}}})
}

func TestClientKeepsToItsVolumeAndHistory(t *testing.T) {
	r := newRig(t, "", state.Format)
	r.g.Recover(r.patience())
	r.write(r.attach(), 0, 1)
	var client, reader, next ids.Binding
	r.reconnect("v", &client)
	r.snapshot("s")
	r.reconnect("v@s", &reader)
	r.killAndRecover()
	r.expectAnswer(r.reconnect("v", &client), flushOp, status.OK)
	r.reconnect("v@s", &reader)

	r.rollback("s")
	r.attach()
	r.expectOtherData("v", client)
	r.reconnect("v", &next)

	r.must(errors.Join(r.g.Detach(r.patience(), "v", false), r.g.Hide("v@s")))
	r.reuseName()
	r.write(r.attach(), 0, 2)
	r.snapshot("s")
	r.expectOtherData("v", next)
	r.expectOtherData("v@s", reader)
}

func TestArmedClientKeepsToItsVolume(t *testing.T) {
	r := newRig(t, "", state.Format)
	r.g.Recover(r.patience())
	arm := func() {
		r.g.Arm("v", 2<<20, func(context.Context, uint64, []byte) error { return nil }, func(ctx context.Context) error {
			_, err := r.g.Attach(ctx, "v", false)
			return err
		}, func() {})
	}
	arm()
	var client ids.Binding
	target := r.reconnect("v", &client)
	r.reuseName()
	r.expectAnswer(target, volume.Op{Kind: volume.OpRead, Len: ids.BlockSize, Data: filled(0)}, status.Fenced)
	r.expectAnswer(target, volume.Op{Kind: volume.OpWrite, Len: ids.BlockSize, Data: filled(1)}, status.Fenced)
	arm()
	r.expectOtherData("v", client)
	r.attach()
	r.expectAnswer(target, volume.Op{Kind: volume.OpRead, Len: ids.BlockSize, Data: filled(0)}, status.Fenced)
}

// A guest that has migrated here knows the recoveries from before its migration.
func TestIncomingClientIsNoSurvivorOfAnOldRecovery(t *testing.T) {
	r := cloneRig(t)
	r.recoverParent()
	r.g.Expect("c", 1<<20, nil)
	var client ids.Binding
	r.reconnect("c", &client)
	r.attachClone()
	r.expectAnswer(r.reconnect("c", &client), flushOp, status.OK)
}
