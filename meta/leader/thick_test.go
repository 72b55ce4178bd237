package leader_test

import (
	"bytes"
	"fmt"
	"math"
	"testing"
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// reservedPool has three hosts with one store of 40 chunks each. The volume thick reserves 10 of them, and has allocated one.
type reservedPool struct {
	*cluster
	held uint64 // by each store
}

func newReservedPool(t *testing.T) *reservedPool {
	p := &reservedPool{cluster: raised(t, state.Format)}
	for i := range 3 {
		name := fmt.Sprint("host-", i)
		p.do(&pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: &pb.Host{Name: name}}}})
		p.do(&pb.Command{Op: &pb.Command_RegisterStore{RegisterStore: &pb.RegisterStore{Store: &pb.Store{Id: bytes.Repeat([]byte{byte(i + 1)}, 16), Incarnation: 1, Host: name, CapacityBytes: 40 * poolChunk}}}})
	}
	p.elect("first")
	p.report(0, 0)
	for name, chunks := range map[string]uint64{"thick": 10, "thin": 40} {
		p.want(status.OK, createReserved(name, chunks))
		p.do(&pb.Command{Op: &pb.Command_Attach{Attach: &pb.Attach{Volume: name, Host: "host-0", Session: "gateway"}}})
	}
	p.want(status.OK, p.allocation("thick", 0, 1))
	return p
}

func createReserved(name string, chunks uint64) *pb.Command {
	return &pb.Command{Op: &pb.Command_CreateVolume{CreateVolume: &pb.CreateVolume{Name: name, SizeBytes: chunks * poolChunk, Replicas: 3, Thick: name != "thin"}}}
}

// report sends heartbeats with sizes in chunks, and returns the last reply.
func (p *reservedPool) report(occupied, saved uint64) (rep *pb.RenewReply) {
	p.now += 2 * time.Second
	for i := range 3 {
		room := 38*poolChunk - min(38*poolChunk, occupied*poolChunk+p.held)
		u := &pb.StoreUsage{Store: bytes.Repeat([]byte{byte(i + 1)}, 16), Condition: pb.StoreUsage_OK, CapacityBytes: 40 * poolChunk, RoomBytes: &room,
			LiveBytes: occupied * poolChunk, SavedBytes: saved * poolChunk, MissingBytes: saved*poolChunk - min(saved*poolChunk, room), HeldBytes: p.held}
		var err error
		if rep, err = p.term.Renew(&pb.RenewRequest{Host: fmt.Sprint("host-", i), Usage: []*pb.StoreUsage{u}}, p.now); err != nil {
			p.t.Fatal(err)
		}
	}
	return rep
}

func (p *reservedPool) allocation(name string, first, n uint32) *pb.Command {
	v := state.VolumeByName(p.kv, name)
	op := &pb.Allocate{VolumeId: v.Id, Epoch: v.Epoch, Revision: v.Revision}
	for i := range n {
		op.Indices = append(op.Indices, first+i)
	}
	return &pb.Command{Op: &pb.Command_Allocate{Allocate: op}}
}

func (p *reservedPool) want(kind status.Kind, cmd *pb.Command) {
	p.t.Helper()
	cmd.CreditBytes = math.MaxUint64 // the leader must not believe a client
	_, err := p.term.Prepare(cmd, p.now)
	if err == nil {
		p.seq++
		cmd.Session, cmd.Seq = "admin", p.seq
		if res, _ := p.Commit(cmd); res.Status != 0 {
			err = status.Errorf(status.Kind(res.Status), "%s", res.Detail)
		}
	}
	if status.Of(err) != kind {
		p.t.Fatalf("want %v: %v", kind, err)
	}
}

func TestThinVolumesUseSavedSpaceBesideThickOnes(t *testing.T) {
	p := newReservedPool(t)
	p.want(status.OK, p.allocation("thin", 0, 30))
	if rep := p.report(30, 0); len(rep.ThickShares) > 0 || !rep.Compression {
		t.Fatalf("within the capacity, the reply is %v", rep)
	}
	p.want(status.NoSpace, p.allocation("thin", 30, 1))
	p.report(28, 2)
	p.want(status.OK, p.allocation("thin", 30, 2))
	p.want(status.Unavailable, p.allocation("thin", 32, 1))
	for _, leader := range []string{"second", "third"} {
		shares := p.report(28, 2).ThickShares
		if len(shares) != 1 || shares[0].UnplacedBytes != 9*poolChunk || shares[0].PlacedBytes[state.VolumeByName(p.kv, "thick").Id] != poolChunk {
			t.Fatalf("the shares are %v", shares)
		}
		next := uint32(state.VolumeByName(p.kv, "thin").ChunkCount)
		p.want(status.OK, p.allocation("thin", next, 1))
		p.elect(leader)
		p.want(status.OK, p.allocation("thin", next+1, 1)) // before any heartbeat
	}
	p.held = 10 * poolChunk
	p.report(28, 8)
	p.want(status.OK, p.allocation("thick", 1, 9))
}

func TestNewReservationsNeedSavedSpace(t *testing.T) {
	for _, c := range []struct{ occupied, saved, fits uint64 }{{30, 0, 0}, {15, 15, 15}, {25, 45, 5}} { // the last has snapshots
		p := newReservedPool(t)
		p.want(status.OK, p.allocation("thin", 0, 30))
		p.report(c.occupied+1, c.saved)
		if p.want(status.NoSpace, createReserved("more", c.fits+1)); c.fits > 0 {
			p.want(status.OK, createReserved("more", c.fits))
		}
	}
}

func TestFirstEncryptionNeedsSpace(t *testing.T) {
	p := newReservedPool(t)
	p.want(status.OK, p.allocation("thin", 0, 20))
	for _, c := range []struct {
		volume, key     string
		occupied, saved uint64
		want            status.Kind
	}{
		{"thin", "k", 30, 30, status.NoSpace},
		{"thin", "k", 30, 8, status.OK},
		{"thin", "k", 18, 36, status.OK}, // the volume is smaller than the free space
		{"thin", "", 30, 30, status.OK},  // gives up
		{"thick", "k", 38, 30, status.OK},
	} {
		p.report(c.occupied, c.saved)
		cmd := &pb.Command{Op: &pb.Command_BeginRekey{BeginRekey: &pb.BeginRekey{VolumeId: state.VolumeByName(p.kv, c.volume).Id, WrappedBy: c.key}}}
		if _, err := p.term.Prepare(cmd, p.now); status.Of(err) != c.want {
			t.Errorf("%+v: %v", c, err)
		}
	}
}
