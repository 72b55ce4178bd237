// This file rewrites the cloud-init seeds that this host serves.

package host

import (
	"context"
	"hash/crc32"
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/agent"
)

// seedWait limits one renewal, and thus how long it holds its lock.
const seedWait = 20 * time.Second

// RenewSeed implements pb.HostControlServer.
func (c *control) RenewSeed(ctx context.Context, r *pb.RenewSeedRequest) (*pb.RenewSeedReply, error) {
	rep, err := c.h.renewSeed(ctx, r)
	if err != nil {
		rep = &pb.RenewSeedReply{Status: uint32(status.Of(err)), Detail: err.Error()}
	} else if rep.Changed {
		c.h.noteEvent(ctx, seedEvent(r))
	}
	return rep, nil
}

// renewSeed reads the definition under the volume's lock, so that the last of several renewals writes the
// latest NICs.
func (h *Host) renewSeed(ctx context.Context, r *pb.RenewSeedRequest) (*pb.RenewSeedReply, error) {
	lock := &h.seedLocks[crc32.ChecksumIEEE([]byte(r.Volume))%uint32(len(h.seedLocks))]
	lock.Lock()
	defer lock.Unlock()
	ctx, cancel := context.WithTimeout(ctx, seedWait)
	defer cancel()
	vm, err := (&control{h: h}).vm(ctx, r.SeedOf)
	if err != nil && status.Of(err) != status.NotFound {
		return nil, err
	}
	if r.Volume == "" || state.VolumeWithRole(vm, state.RoleSeed) != r.Volume { // the caller may have no right to that VM
		return nil, status.Errorf(status.NotFound, "volume %s is not the cloud-init seed of VM %.64s", r.Volume, r.SeedOf)
	}
	return agent.WriteSeed(ctx, h.uri(r.Volume), vm, r)
}

// renewSeedAtStart completes a renewal that a command has left undone. A guest with its old seed is
// better than none, so a failure does not prevent the start.
func (h *Host) renewSeedAtStart(ctx context.Context, vm, volume string) {
	rep, err := h.renewSeed(ctx, &pb.RenewSeedRequest{SeedOf: vm, Volume: volume})
	if err != nil || rep.NeedsBytes > 0 {
		h.log.Warn("a VM starts with the old NICs in its cloud-init seed; `cairn vm stop` and `cairn vm start` renew it", "vm", vm, "needs_bytes", rep.GetNeedsBytes(), "err", err)
	}
}
