package storm

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/internal/together"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// This file implements the protocol load. A gateway orders its requests so carefully that many
// protocol violations by a store or the metadata do no harm until a second fault hits at the right
// moment. A probe is a writer that checks each protocol guarantee directly (docs/dev/protocol.md),
// one epoch after another:
//
//	1 probe.attach   the metadata rejects the previous epoch
//	2 probe.recall   the store still has the seal, the merge and the drops that it acknowledged
//	3 probe.merge    a layer that is being merged, or is gone, cannot be read
//	4 probe.cut      the volume loses a chunk, which the store must drop

const (
	probeChunk = 64 << 20
	probeWait  = 20 * time.Second // timeout of one epoch
	probeEvery = 300 * time.Millisecond
	probesEach = 3 // per host, so that a fault hits each at a different step
	probeCuts  = 8 // number of recently removed chunks that are checked
)

// probe is the writer of a volume with two chunks and one replica.
type probe struct {
	r          *rig
	name, host string
	session    string
	v          *pb.Volume
	chunks     []*pb.Chunk

	sealed ids.Epoch     // as acknowledged by the store
	merged ids.LayerID   // target of the last acknowledged merge; 0 if none
	cuts   []ids.ChunkID // chunks that have left the chunk map
}

// protocol runs probes on each host until ctx ends.
func (p *play) protocol(ctx context.Context) error {
	var probes []*probe
	for _, host := range p.rig.Names(fault.KindHost) {
		for i := range probesEach {
			probes = append(probes, &probe{r: p.rig, name: fmt.Sprintf("probe-%d-%d-%s", p.x.Number, i, host), host: host, session: rand.Text()})
		}
	}
	c, rest := newCommands(p.rig, p.x.Number), context.WithoutCancel(ctx)
	return together.Do(probes, func(b *probe) error {
		if _, err := c.ask(rest, "volume", "create", b.name, "--size", fmt.Sprint(2*probeChunk), "--replicas", "1"); err != nil {
			return err
		}
		if err := b.run(ctx, &p.probed); err != nil {
			return fmt.Errorf("volume %s: %w", b.name, err)
		}
		_, err := c.ask(rest, "volume", "rm", b.name, "--now")
		return err
	})
}

// run repeats epochs and counts those that complete. One more must complete after ctx, and with it
// the faults, has ended.
func (b *probe) run(ctx context.Context, through *atomic.Int64) error {
	for end := time.Now().Add(commandWait); ; time.Sleep(probeEvery) {
		last := ctx.Err() != nil
		err := b.epoch(context.WithoutCancel(ctx))
		if err == nil {
			through.Add(1)
		}
		if !last {
			end = time.Now().Add(commandWait)
		}
		if named(err) != "" || last && (err == nil || time.Now().After(end)) {
			return err
		}
	}
}

// epoch performs all steps once. An error that names no guarantee is attributed to a fault.
func (b *probe) epoch(ctx context.Context) (err error) {
	defer func() {
		if errors.Is(err, status.Expired) { // no session or command here is old enough to expire
			err = broken{"P8", fmt.Errorf("a retried command did not get its original result: %w", err)}
		}
	}()
	ctx, cancel := context.WithTimeout(ctx, probeWait)
	defer cancel()
	grant, err := b.attach(ctx)
	if err != nil {
		return err
	}
	s, err := b.r.dialStore(ctx, b.v, b.chunks[0].Stores[0], grant)
	if err != nil {
		return err
	}
	defer s.link.Close()
	if err := b.recall(ctx, s); err != nil {
		return err
	}
	if err := b.merge(s); err != nil {
		return err
	}
	return b.cut(ctx)
}

// attach starts an epoch with both chunks allocated. It attaches for maintenance, so that no host
// adopts the attachment.
func (b *probe) attach(ctx context.Context) (*pb.Grant, error) {
	do := b.r.meta.Do
	at, err := do(ctx, &pb.Command{Op: &pb.Command_Attach{Attach: &pb.Attach{Volume: b.name, Host: b.host, Session: b.session, Maintenance: true}}})
	if err != nil {
		return nil, err
	}
	v := at.Volume
	if _, err := do(ctx, &pb.Command{Op: &pb.Command_Detach{Detach: &pb.Detach{VolumeId: v.Id, Epoch: v.Epoch - 1}}}); err == nil {
		return nil, broken{"P4", fmt.Errorf("the metadata accepted a command of epoch %d after it had started epoch %d", v.Epoch-1, v.Epoch)}
	}
	if v.SizeBytes < 2*probeChunk {
		if v, err = b.regrow(ctx, v); err != nil {
			return nil, err
		}
	}
	res, err := do(ctx, &pb.Command{Op: &pb.Command_Allocate{Allocate: &pb.Allocate{VolumeId: v.Id, Epoch: v.Epoch, Revision: v.Revision, Indices: []uint32{0, 1}, PreferHost: b.host}}})
	if err != nil {
		return nil, err
	}
	b.v, b.chunks = res.Volume, res.Chunks
	return at.Grant, nil
}

// recall checks that the store kept what it acknowledged, and seals the epoch.
func (b *probe) recall(ctx context.Context, s *storeLink) error {
	// Unless it has restarted, a store replies only on the connection that sealed it.
	if rep, err := s.ask(&wire.Request{Kind: wire.Stat}); err == nil && rep.Epoch < b.sealed {
		return broken{"P4", fmt.Errorf("a store acknowledged the seal of epoch %d, but is back at epoch %d", b.sealed, rep.Epoch)}
	}
	if _, err := s.ask(&wire.Request{Kind: wire.Seal}); err != nil {
		return err
	}
	b.sealed = s.epoch
	if b.merged != 0 {
		rep, err := s.ask(b.read(b.merged))
		if err != nil {
			return err
		}
		if !bytes.Equal(rep.Data, probeBlock(b.merged)) {
			return broken{"P2", fmt.Errorf("a store acknowledged the merge of a flushed block into layer %d, but the block is missing there", b.merged)}
		}
	}
	b.merged = 0
	due, err := b.r.meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Waste{Waste: s.store[:]}})
	if err != nil {
		return err
	}
	for _, id := range b.cuts {
		if slices.ContainsFunc(due.Waste, func(c *pb.ChunkCopy) bool { return c.VolumeId == b.v.Id && ids.ChunkID(c.ChunkId) == id }) {
			continue
		}
		if rep, err := s.ask(&wire.Request{Kind: wire.List, Chunk: id, Count: 1}); err == nil && len(rep.Entries) > 0 {
			return broken{"P5", fmt.Errorf("a store holds chunk %d again, but the metadata considers it dropped", id)}
		}
	}
	return nil
}

// merge writes a block into a layer of each chunk, and merges the first chunk's layer into the one
// above.
func (b *probe) merge(s *storeLink) error {
	low, top := ids.LayerID(2*s.epoch), ids.LayerID(2*s.epoch+1)
	layers := func(es ...wire.Entry) *wire.Request {
		return &wire.Request{Kind: wire.Layers, Layer: top, Entries: append(es, wire.Entry{Layer: top})}
	}
	steps := []*wire.Request{layers(wire.Entry{Layer: low}), b.write(s, b.chunks[0], low, top)}
	if bytes.Equal(b.chunks[1].Stores[0], s.store[:]) { // otherwise its host seemed down at allocation
		steps = append(steps, b.write(s, b.chunks[1], top, top))
	}
	steps = append(steps, &wire.Request{Kind: wire.Flush}, layers(wire.Entry{Layer: low, Kind: wire.EntryZero, Block: ids.Block(top)}))
	if err := s.all(steps...); err != nil {
		return err
	}
	if _, err := s.ask(b.read(low)); err == nil {
		return broken{"P1", fmt.Errorf("a store allows layer %d to be read on its own while it is being merged", low)}
	}
	if err := s.all(&wire.Request{Kind: wire.Merge, Chunk: ids.ChunkID(b.chunks[0].Id), Layer: low}); err != nil {
		return err
	}
	b.merged = top
	if err := s.all(layers()); err != nil {
		return err
	}
	if _, err := s.ask(b.read(low)); err == nil {
		return broken{"P1", fmt.Errorf("a store has dropped layer %d, but serves a read of it from the layers below", low)}
	}
	return nil
}

// cut permanently removes the volume's second chunk.
func (b *probe) cut(ctx context.Context) error {
	res, err := b.r.meta.Do(ctx, &pb.Command{Op: &pb.Command_ShrinkVolume{ShrinkVolume: &pb.ShrinkVolume{VolumeId: b.v.Id, Epoch: b.v.Epoch, SizeBytes: probeChunk, DiscardTail: true}}})
	if err == nil {
		_, err = b.regrow(ctx, res.Volume)
	}
	if err == nil {
		b.cuts = append(b.cuts[max(0, len(b.cuts)-probeCuts):], ids.ChunkID(b.chunks[1].Id))
	}
	return err
}

// regrow makes a shrink final and restores the volume's size.
func (b *probe) regrow(ctx context.Context, v *pb.Volume) (*pb.Volume, error) {
	_, err := b.r.meta.Do(ctx, &pb.Command{Op: &pb.Command_UndoShrink{UndoShrink: &pb.UndoShrink{Volume: v.Name, Forget: true}}})
	if err != nil && !errors.Is(err, status.NotFound) {
		return nil, err
	}
	res, err := b.r.meta.Do(ctx, &pb.Command{Op: &pb.Command_ResizeVolume{ResizeVolume: &pb.ResizeVolume{Volume: v.Name, SizeBytes: 2 * probeChunk}}})
	return res.GetVolume(), err
}

// probeBlock returns the expected content of a layer.
func probeBlock(layer ids.LayerID) []byte { return blockOf(fmt.Sprint("for layer ", layer)) }

func (b *probe) read(layer ids.LayerID) *wire.Request {
	return &wire.Request{Kind: wire.Read, Chunk: ids.ChunkID(b.chunks[0].Id), Layer: layer, Count: 1}
}

// write returns a request that writes the content expected in layer of into layer into.
func (b *probe) write(s *storeLink, c *pb.Chunk, into, of ids.LayerID) *wire.Request {
	id, version, data := ids.ChunkID(c.Id), ids.MakeVersion(s.epoch, 1), probeBlock(of)
	return &wire.Request{Kind: wire.Write, Chunk: id, Layer: into, Count: 1, Version: version, Data: data,
		Sums: []uint32{wire.BlockSum(s.volume, id, into, 0, version, data)}}
}
