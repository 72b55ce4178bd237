package state

import (
	"testing"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const rawChunk = 3 * ids.DefaultChunkBytes

// atQuota has a volume v whose chunks 0 and 1 use up its tenant's quota.
func atQuota(t *testing.T, thick bool) *cluster {
	c := newCluster(t)
	c.raise(Format)
	for _, h := range Hosts(c.kv) {
		c.ok(registerWith(h.Name, Features()))
	}
	c.ok(physicalQuota(2 * rawChunk))
	cmd := create("v")
	cmd.GetCreateVolume().Tenant, cmd.GetCreateVolume().Thick = "t", thick
	c.ok(cmd)
	v := c.ok(attach("v", "host-1", false)).Volume
	c.ok(allocate(c.ok(allocate(v, v.Epoch, 0)).Volume, v.Epoch, 1))
	return c
}

func physicalQuota(bytes uint64) *pb.Command {
	return &pb.Command{Op: &pb.Command_SetTenant{SetTenant: &pb.SetTenant{Tenant: "t", PhysicalQuotaBytes: bytes}}}
}

func (c *cluster) secondChunk() []*pb.Chunk { return ChunksFrom(c.kv, c.volume("v").Id, 1, 1) }

func (c *cluster) charging(op *pb.ChargeChunks) *pb.Command {
	v := c.volume("v")
	op.VolumeId, op.Epoch, op.Sequence = v.Id, v.Epoch, v.ChargeSequence+1
	return &pb.Command{Op: &pb.Command_ChargeChunks{ChargeChunks: op}}
}

func (c *cluster) wantCharged(chunks uint64) {
	c.t.Helper()
	if tenant, pool := Tenants(c.kv)[0].PhysicalBytes, PoolOf(c.kv).PlacedBytes; tenant != chunks*rawChunk || pool != tenant {
		c.t.Fatalf("the tenant uses %d bytes and the pool %d, want %d chunks", tenant, pool, chunks)
	}
}

func TestEmptyChunkReturnsQuota(t *testing.T) {
	c := atQuota(t, false)
	v := c.volume("v")
	c.refused(status.NoSpace, "over its quota", allocate(v, v.Epoch, 2))
	for range 2 {
		c.ok(c.charging(&pb.ChargeChunks{Empty: c.secondChunk()}))
		c.wantCharged(1)
	}
	c.ok(allocate(v, v.Epoch, 2))
	c.refused(status.NoSpace, "over its quota", c.charging(&pb.ChargeChunks{Wanted: c.secondChunk()}))
	c.wantCharged(2)
	c.ok(c.charging(&pb.ChargeChunks{Filled: c.secondChunk()}))
	c.ok(c.charging(&pb.ChargeChunks{Wanted: c.secondChunk()}))
	c.wantCharged(3)
}

func TestLateReportOfAnEmptyChunkIsRefused(t *testing.T) {
	c := atQuota(t, false)
	late, wanted := c.charging(&pb.ChargeChunks{Empty: c.secondChunk()}), c.charging(&pb.ChargeChunks{Wanted: c.secondChunk()})
	wanted.GetChargeChunks().Sequence++
	c.ok(wanted)
	c.refused(status.Conflict, "a later request", late)
	late = c.charging(&pb.ChargeChunks{Empty: c.secondChunk()})
	c.ok(attach("v", "host-2", true))
	c.refused(status.Fenced, "has ended", late)
	c.wantCharged(2)
}

func TestEmptyChunkStaysCharged(t *testing.T) {
	for name, change := range map[string]func(*cluster, *pb.Chunk){
		"thick":         func(*cluster, *pb.Chunk) {},
		"no quota":      func(c *cluster, _ *pb.Chunk) { c.ok(physicalQuota(0)) },
		"older host":    func(c *cluster, _ *pb.Chunk) { c.ok(registerWith("host-3", nil)) },
		"another id":    func(_ *cluster, ch *pb.Chunk) { ch.Id++ },
		"not allocated": func(_ *cluster, ch *pb.Chunk) { ch.Index++ },
	} {
		t.Run(name, func(t *testing.T) {
			c := atQuota(t, name == "thick")
			empty := c.secondChunk()
			change(c, empty[0])
			c.ok(c.charging(&pb.ChargeChunks{Empty: empty}))
			c.wantCharged(2)
		})
	}
}

func TestOlderWriterIsChargedForEmptyChunks(t *testing.T) {
	for _, handed := range []bool{false, true} {
		c := atQuota(t, false)
		c.ok(c.charging(&pb.ChargeChunks{Empty: c.secondChunk()}))
		c.ok(registerWith("host-3", nil))
		v := c.ok(attach("v", "host-2", true)).Volume
		c.wantCharged(1)
		if handed {
			c.ok(handOver(&pb.HandOver{VolumeId: v.Id, Epoch: v.Epoch, Host: "host-3", Session: "next"}))
		} else {
			c.ok(attach("v", "host-3", true))
		}
		c.wantCharged(2)
	}
}

func TestShrinkForgetsEmptyChunks(t *testing.T) {
	c := atQuota(t, false)
	c.ok(c.charging(&pb.ChargeChunks{Empty: c.secondChunk()}))
	c.ok(at(shrink(c.volume("v"), ids.DefaultChunkBytes, true, 1), 1e9))
	c.ok(at(undoShrink("v", true), 1e9))
	v := c.ok(at(resize("v", 1<<30), 2e9)).Volume
	c.wantCharged(1)
	c.ok(allocate(v, v.Epoch, 1))
	c.wantCharged(2)
}

func TestEmptyChunksNeedStateVersion7(t *testing.T) {
	c := newCluster(t)
	c.raise(6)
	c.ok(physicalQuota(rawChunk))
	v := c.ok(encrypted("v", "t", "")).Volume
	if err := CheckFormat(c.kv, c.charging(&pb.ChargeChunks{})); status.Of(err) != status.Unsupported || Leaving(c.kv, v).Metered {
		t.Fatalf("the volume is metered, or the command is accepted: %v", err)
	}
}
