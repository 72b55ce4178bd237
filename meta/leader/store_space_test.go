package leader_test

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

const (
	poolChunk = 64 << 20
	poolPiece = poolChunk / 4
)

// pool is a cluster with one volume, whose stores only count bytes and whose moves take no time.
type pool struct {
	*cluster
	hosts  []string
	stores []*pb.Store
	id     uint64
	sizes  map[uint32]uint64 // by chunk index
	live   map[string]uint64 // by store
	heat   float32           // of every chunk
	moved  uint64            // bytes
	legacy bool              // the hosts do not list their chunks
	asked  string            // the host that was last asked for a maintenance session
}

// newPool has a host for each list of disks, whose sizes are in chunks. The first host has the volume.
func newPool(t *testing.T, hosts ...[]uint64) *pool {
	p := &pool{cluster: raised(t, state.Format), sizes: map[uint32]uint64{}, live: map[string]uint64{}}
	for i, disks := range hosts {
		for _, chunks := range disks {
			p.add(i, chunks)
		}
	}
	p.id = p.do(&pb.Command{Op: &pb.Command_CreateVolume{CreateVolume: &pb.CreateVolume{Name: "v", SizeBytes: 1 << 40, ChunkBytes: poolChunk, Replicas: 3}}}).Volume.Id
	p.do(&pb.Command{Op: &pb.Command_Attach{Attach: &pb.Attach{Volume: "v", Host: p.hosts[0], Session: "gateway", Client: "kubernetes@b#1-2"}}})
	p.elect("first")
	p.rounds(1)
	return p
}

func (p *pool) add(host int, chunks uint64) {
	name := fmt.Sprint("host-", host)
	if host == len(p.hosts) {
		p.hosts = append(p.hosts, name)
		p.do(&pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: &pb.Host{Name: name, Cpus: 4, MemoryBytes: 1 << 30}}}})
	}
	id := bytes.Repeat([]byte{byte(len(p.stores) + 1)}, 16)
	p.do(&pb.Command{Op: &pb.Command_RegisterStore{RegisterStore: &pb.RegisterStore{Store: &pb.Store{Id: id, Incarnation: 1, Host: name, CapacityBytes: 1 << 50}}}})
	p.stores = append(p.stores, &pb.Store{Id: id, Host: name, CapacityBytes: chunks * poolChunk})
}

func (p *pool) room(store []byte) uint64 {
	usable := p.stores[store[0]-1].CapacityBytes
	return usable - min(usable, p.live[string(store)])
}

func (p *pool) percents() (out []uint64) {
	for _, s := range p.stores {
		out = append(out, 100*p.live[string(s.Id)]/s.CapacityBytes)
	}
	return out
}

// heartbeats returns the moves that the leader asks for.
func (p *pool) heartbeats() (wishes []*pb.ChunkWish) {
	p.now += time.Millisecond
	on, heat := map[string][]*pb.StoredChunk{}, &pb.VolumeHeat{VolumeId: p.id}
	for _, c := range state.ChunksFrom(p.kv, p.id, 0, 0) {
		heat.Chunks = append(heat.Chunks, &pb.ChunkHeat{Index: c.Index, Read: p.heat})
		for _, s := range c.Stores {
			on[string(s)] = append(on[string(s)], &pb.StoredChunk{VolumeId: p.id, Id: c.Id, Index: &c.Index, Bytes: p.sizes[c.Index]})
		}
	}
	for i, host := range p.hosts {
		req := &pb.RenewRequest{Host: host, Session: "gateway"}
		if i == 0 {
			req.Leases, req.Heat = []*pb.Lease{{VolumeId: p.id, Epoch: state.VolumeByID(p.kv, p.id).Epoch}}, []*pb.VolumeHeat{heat}
		}
		for _, s := range p.stores {
			if s.Host != host {
				continue
			}
			req.Usage = append(req.Usage, &pb.StoreUsage{Store: s.Id, Condition: pb.StoreUsage_OK, CapacityBytes: s.CapacityBytes / 19 * 20, UsableBytes: s.CapacityBytes,
				LiveBytes: p.live[string(s.Id)], RoomBytes: new(p.room(s.Id))})
			if has := on[string(s.Id)]; !p.legacy {
				req.Contents = append(req.Contents, &pb.StoreContents{Store: s.Id, Chunks: uint64(len(has)), Sample: has})
			}
		}
		rep, err := p.term.Renew(req, p.now)
		if err != nil {
			p.t.Fatal(err)
		}
		if len(rep.Maintain) > 0 {
			p.asked = host
		}
		for _, w := range rep.Wishes {
			wishes = append(wishes, w.Wishes...)
		}
	}
	return wishes
}

// rounds lets the leader rebalance, and returns the bytes that have moved.
func (p *pool) rounds(n int) uint64 {
	before := p.moved
	for range n {
		p.now += 5 * time.Second
		for _, w := range p.heartbeats() {
			p.move(&pb.ChunkMove{Index: w.Index, From: w.From, To: w.To, Wish: true})
		}
		if err := p.term.Rebalance(p.now); err != nil { // with figures from before those moves
			p.t.Fatal(err)
		}
	}
	return p.moved - before
}

func (p *pool) step(moves ...*pb.ChunkMove) *pb.Chunk {
	v := state.VolumeByID(p.kv, p.id)
	cmd := &pb.Command{Op: &pb.Command_MoveChunks{MoveChunks: &pb.MoveChunks{VolumeId: v.Id, Epoch: v.Epoch, Revision: v.Revision, Moves: moves}}}
	if _, err := p.term.Prepare(cmd, p.now); err != nil {
		p.t.Fatal(err)
	}
	return p.do(cmd).Chunks[0]
}

// move carries out moves of one chunk, and reports whether the leader has granted them all.
func (p *pool) move(moves ...*pb.ChunkMove) bool {
	c := p.step(moves...)
	for _, f := range c.Filling {
		size := p.sizes[c.Index]
		if p.room(f.Store) < size {
			p.t.Fatalf("chunk %d does not fit on store %d: %v", c.Index, f.Store[0], p.percents())
		}
		p.step(&pb.ChunkMove{Index: c.Index, To: f.Store, ToIncarnation: 1, Step: pb.ChunkMove_DONE})
		p.do(&pb.Command{Op: &pb.Command_DroppedCopies{DroppedCopies: &pb.DroppedCopies{Store: f.Replaces, Copies: []*pb.ChunkCopy{{VolumeId: p.id, ChunkId: c.Id}}}}})
		p.live[string(f.Store)] += size
		p.live[string(f.Replaces)] -= size
		p.moved += size
	}
	return len(c.Filling) == len(moves)
}

// write adds data to a chunk as a writer would, and reports whether there was space on all replicas.
func (p *pool) write(index uint32, bytes uint64) bool {
	if v := state.VolumeByID(p.kv, p.id); state.ChunkAt(p.kv, p.id, index) == nil {
		cmd := &pb.Command{Op: &pb.Command_Allocate{Allocate: &pb.Allocate{VolumeId: v.Id, Epoch: v.Epoch, Revision: v.Revision, Indices: []uint32{index}, PreferHost: p.hosts[0]}}}
		if _, err := p.term.Prepare(cmd, p.now); err != nil {
			return false
		}
		p.do(cmd)
	}
	var moves []*pb.ChunkMove
	for _, s := range state.ChunkAt(p.kv, p.id, index).Stores {
		if p.room(s) == 0 {
			moves = append(moves, &pb.ChunkMove{Index: index, From: s, Wish: true, StoredBytes: p.sizes[index]})
		}
	}
	if len(moves) > 0 {
		if p.heartbeats(); !p.move(moves...) {
			return false
		}
	}
	p.sizes[index] += bytes
	for _, s := range state.ChunkAt(p.kv, p.id, index).Stores {
		p.live[string(s)] += bytes
	}
	return true
}

func (p *pool) fill(chunks uint32, bytes uint64) {
	for i := range chunks {
		if !p.write(i, bytes) {
			p.t.Fatalf("no space for chunk %d: %v", i, p.percents())
		}
	}
}

func (p *pool) mode(mode string) {
	p.do(&pb.Command{Op: &pb.Command_SetPlacement{SetPlacement: &pb.SetPlacement{Placement: &pb.Placement{Rebalance: mode}}}})
}

func TestClusterFillsInAnyOrder(t *testing.T) {
	for name, c := range map[string]struct {
		hosts     [][]uint64
		effective uint32 // chunks
	}{
		"unequal disks":  {slices.Repeat([][]uint64{{15, 30, 45}}, 6), 180},
		"a large host":   {[][]uint64{{40}, {40}, {20, 20}, {40}, {400}}, 80},
		"a small writer": {[][]uint64{{15}, {60, 15}, {75}, {75}}, 80},
	} {
		for _, order := range []string{"sequential", "touched first", "random"} {
			p, chunks := newPool(t, c.hosts...), c.effective*11/10
			var writes []uint32
			for i := range chunks {
				writes = append(writes, slices.Repeat([]uint32{i}, poolChunk/poolPiece)...)
			}
			switch order {
			case "touched first":
				p.fill(chunks, 4096)
			case "random":
				rand.New(rand.NewPCG(1, 2)).Shuffle(len(writes), func(i, j int) { writes[i], writes[j] = writes[j], writes[i] })
			}
			n := 0
			for ; n < len(writes) && p.write(writes[n], poolPiece); n++ {
				if n%8 == 0 {
					p.rounds(1)
				}
			}
			share, moved := 100*n*poolPiece/(int(c.effective)*poolChunk), 100*int(p.moved)/(3*n*poolPiece)
			if t.Logf("%s, %s: %d %% written, of which %d %% moved", name, order, share, moved); share < 90 || moved > 60 {
				t.Errorf("%s, %s: the stores are at %v", name, order, p.percents())
			}
		}
	}
}

func TestNewStoresGetTheirShare(t *testing.T) {
	for name, c := range map[string]struct {
		chunks uint32
		size   uint64
		setup  func(*pool)
		want   []uint64 // percent, within 5
	}{
		"a disk in the writer's host":  {60, poolChunk, func(p *pool) { p.add(0, 200) }, []uint64{20, 60, 60, 20}},
		"a host":                       {60, poolChunk, func(p *pool) { p.add(3, 100) }, []uint64{60, 40, 40, 40}},
		"sparse chunks":                {60, poolChunk / 2, func(p *pool) { p.add(1, 100) }, []uint64{30, 15, 30, 15}},
		"chunks with many snapshots":   {4, 20 * poolChunk, func(p *pool) { p.add(1, 100) }, []uint64{80, 40, 80, 40}},
		"older hosts":                  {60, poolChunk, func(p *pool) { p.legacy = true; p.add(1, 100) }, []uint64{60, 30, 60, 30}},
		"idle data leaves its guest":   {48, 2 * poolChunk, func(p *pool) { p.add(3, 100); p.add(4, 100) }, []uint64{73, 54, 54, 54, 54}},
		"busy data does not come back": {48, 2 * poolChunk, func(p *pool) { p.heat = 1 << 30; p.add(3, 100); p.add(4, 100) }, []uint64{83, 51, 51, 51, 51}},
		"a nearly empty cluster":       {9, poolChunk, func(p *pool) { p.add(1, 1000) }, []uint64{9, 9, 9, 0}},
		"rebalancing is off":           {60, poolChunk, func(p *pool) { p.mode("off"); p.add(1, 100) }, []uint64{60, 60, 60, 0}},
	} {
		p := newPool(t, []uint64{100}, []uint64{100}, []uint64{100})
		p.fill(c.chunks, c.size)
		c.setup(p)
		moved, arrived := p.rounds(60), uint64(0)
		for _, s := range p.stores[3:] {
			arrived += p.live[string(s.Id)]
		}
		if !slices.EqualFunc(p.percents(), c.want, func(a, b uint64) bool { return max(a, b)-min(a, b) <= 5 }) || moved > arrived*11/10 {
			t.Errorf("%s: the stores are at %v, want %v; %d MiB moved, and %d MiB arrived", name, p.percents(), c.want, moved>>20, arrived>>20)
		}
		if more := p.rounds(20); more > 0 {
			t.Errorf("%s: %d MiB more have moved", name, more>>20)
		}
	}
}

// Without rebalancing too, and to separate hosts although one has the three emptiest stores.
func TestWriterMovesChunkOffFullStores(t *testing.T) {
	p := newPool(t, []uint64{20}, []uint64{20}, []uint64{20})
	p.mode("off")
	p.fill(10, 2*poolChunk)
	p.add(0, 2)
	if p.write(0, poolPiece) || p.moved > 0 {
		t.Fatal("the chunk has moved to a store in which it cannot grow")
	}
	for _, host := range []int{1, 2, 3, 3, 3} {
		p.add(host, uint64(10*host))
	}
	if !p.write(0, poolPiece) {
		t.Fatalf("no space: %v", p.percents())
	}
}

// Chunks that are only touched, between two heartbeats, do not pile up on a volume's first stores.
func TestPlacementCountsUnwrittenSpace(t *testing.T) {
	p := newPool(t, slices.Repeat([][]uint64{{20, 20}}, 6)...)
	if p.fill(10, 4096); len(state.VolumeByID(p.kv, p.id).Members) > 4 {
		t.Errorf("a small volume is spread over %v", state.VolumeByID(p.kv, p.id).Members)
	}
	p.fill(60, 4096)
	if p.fill(60, poolChunk); p.moved > 0 {
		t.Errorf("%d MiB had to move: %v", p.moved>>20, p.percents())
	}
}

func TestDetachedVolumeMovesInEveryRound(t *testing.T) {
	p := newPool(t, []uint64{200}, []uint64{200}, []uint64{200})
	p.fill(120, poolChunk)
	p.add(1, 200)
	p.rounds(1)
	for round := range 3 {
		p.do(&pb.Command{Op: &pb.Command_Detach{Detach: &pb.Detach{VolumeId: p.id, Epoch: state.VolumeByID(p.kv, p.id).Epoch}}})
		p.now += 5 * time.Second
		wishes := p.heartbeats()
		if err := p.term.Rebalance(p.now); err != nil {
			t.Fatal(err)
		}
		if wishes = append(wishes, p.heartbeats()...); len(wishes) == 0 {
			t.Fatalf("nothing moves in round %d: %v", round, p.percents())
		}
		p.do(&pb.Command{Op: &pb.Command_Attach{Attach: &pb.Attach{Volume: "v", Host: p.asked, Session: "repair", Maintenance: true}}})
		for _, w := range wishes {
			p.move(&pb.ChunkMove{Index: w.Index, From: w.From, To: w.To, Wish: true})
		}
	}
}

func TestExcludedFullStoreIsRelieved(t *testing.T) {
	p := newPool(t, []uint64{100}, []uint64{100}, []uint64{20})
	p.fill(20, poolChunk)
	v := state.VolumeByID(p.kv, p.id)
	p.do(&pb.Command{Op: &pb.Command_ChangeMembers{ChangeMembers: &pb.ChangeMembers{Changes: []*pb.MemberChange{
		{VolumeId: v.Id, Epoch: v.Epoch, Revision: v.Revision, Exclude: [][]byte{p.stores[2].Id}}}}}})
	p.add(2, 100)
	if p.rounds(5); p.percents()[2] >= state.PoolWarning {
		t.Errorf("the stores are at %v", p.percents())
	}
}
