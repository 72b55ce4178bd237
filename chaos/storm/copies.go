package storm

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/cairnstore/cairn/chaos/check"
	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// An attach makes all copies equal to the best one. So a client cannot tell whether each of them
// had what was flushed, as it must if the others never come back. The disks tell.

// judgeCopies reads the volume from the disks of hosts that have no power, copy by copy.
func (p *play) judgeCopies(ctx context.Context) error {
	if p.sc.Does(lies...) || p.sc.Does(fault.Wipe) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, healWait)
	defer cancel()
	rep, err := p.rig.meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Volume{Volume: p.rig.volume()}, WithChunks: true})
	if err != nil {
		return broken{"P5", fmt.Errorf("the metadata does not come back after a power cut: %w", err)}
	}
	for _, m := range rep.Volumes[0].Members {
		if !m.InSync {
			continue
		}
		err := p.judgeCopy(ctx, rep.Volumes[0], rep.Chunks, m)
		if errors.Is(err, status.Held) { // the end of another fault has started its host
			continue
		}
		if err != nil {
			return fmt.Errorf("the copy on %s counts, and after a power cut: %w", m.Host, err)
		}
		p.looked++
	}
	return nil
}

func (p *play) judgeCopy(ctx context.Context, v *pb.Volume, chunks []*pb.Chunk, m *pb.Member) error {
	chunks = slices.DeleteFunc(slices.Clone(chunks), func(c *pb.Chunk) bool {
		return !slices.ContainsFunc(c.Stores, func(id []byte) bool { return bytes.Equal(id, m.Store) })
	})
	cold, has, err := p.rig.peek(v, chunks, m.Host, coldBase, coldBlocks)
	if err != nil || v.WrappedBy != "" {
		return cmp.Or(err, secret(cold))
	}
	if has[0] {
		if err := p.judgeCold(cold, m.Host); err != nil {
			return err
		}
	}
	area, has, err := p.rig.peek(v, chunks, m.Host, areaBase, areaBlocks)
	if err != nil {
		return err
	}
	dial := func(context.Context) (check.Device, error) { return found{bytes: area}, nil }
	held, err := check.NewLoad(check.Config{Dial: dial, Seed: p.state.Content, Blocks: areaBlocks}).ReadAll(ctx)
	if err != nil {
		return err
	}
	for register := range held {
		if !has[check.BlockOf(register)] {
			delete(held, register)
		}
	}
	return check.Durable(p.clients.load.History().Ops(), held)
}

// peek reads blocks of a volume from a host's disk, and says which of them are in these chunks.
func (r *rig) peek(v *pb.Volume, chunks []*pb.Chunk, host string, base, blocks uint64) (content []byte, has []bool, err error) {
	content, has = disk.Aligned(int(blocks)*check.BlockBytes), make([]bool, blocks)
	_, chain, _ := volume.Between(v.Layers, ids.LayerID(v.Top), nil, ids.LayerID(v.Top))
	var reads []*wire.Request
	for i := range blocks {
		at := base + i*check.BlockBytes
		n := slices.IndexFunc(chunks, func(c *pb.Chunk) bool { return uint64(c.Index) == at/v.ChunkBytes })
		if has[i] = n >= 0; has[i] {
			reads = append(reads, &wire.Request{Volume: ids.VolumeID(v.Id), Chunk: ids.ChunkID(chunks[n].Id), Layer: chain[0], Chain: chain[1:],
				Block: ids.Block(at % v.ChunkBytes / check.BlockBytes), Count: 1, Into: content[at-base:][:check.BlockBytes]})
		}
	}
	files, err := r.files(host)
	if err != nil || len(files) != 1 {
		return nil, nil, errors.Join(err, fmt.Errorf("%s has %d stores, and not one", host, len(files)))
	}
	d, err := disk.OpenReadOnly(files[0])
	if err != nil {
		return nil, nil, err
	}
	return content, has, errors.Join(store.Peek(d, reads), d.Close())
}

// found is what a disk had, to be read.
type found struct {
	check.Device
	bytes []byte
}

func (f found) ReadAt(p []byte, off int64) (int, error) { return copy(p, f.bytes[off:]), nil }

func (found) Close() error { return nil }

// secret looks at cold blocks as they lie on a disk. They were written at once, and all end alike.
func secret(cold []byte) error {
	var none [64]byte
	first := map[[64]byte]int{}
	for i := range len(cold) / check.BlockBytes {
		end := [64]byte(cold[(i+1)*check.BlockBytes-len(none):])
		if other, ok := first[end]; ok && end != none {
			return broken{"P10", fmt.Errorf("its disk shows that the blocks at bytes %d and %d end alike", coldBase+other*check.BlockBytes, coldBase+i*check.BlockBytes)}
		}
		first[end] = i
	}
	return nil
}
