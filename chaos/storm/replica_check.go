package storm

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/cairnstore/cairn/chaos/check"
	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// This file checks each replica directly on its disk after a power cut. An attach resyncs all
// replicas from the best one, so a client cannot tell whether every replica held the flushed data,
// as it must in case the others never return.

// judgeCopies checks every in-sync replica on the disks of the powered-off hosts.
func (p *play) judgeCopies(ctx context.Context) error {
	if p.sc.Does(dataLossFaults...) || p.sc.Does(storeLossFaults...) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, healWait)
	defer cancel()
	rep, err := p.rig.meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Volume{Volume: p.rig.volume()}, WithChunks: true})
	if err != nil {
		return broken{"P5", fmt.Errorf("the metadata service did not come back after a power cut: %w", err)}
	}
	for _, m := range rep.Volumes[0].Members {
		if !m.InSync {
			continue
		}
		chunks := slices.DeleteFunc(slices.Clone(rep.Chunks), func(c *pb.Chunk) bool {
			return !slices.ContainsFunc(c.Stores, func(id []byte) bool { return bytes.Equal(id, m.Store) })
		})
		err := p.judgeCopy(ctx, rep.Volumes[0], m.Host, func(base, blocks uint64) ([]byte, []bool, error) {
			return p.rig.peek(rep.Volumes[0], chunks, m, base, blocks)
		})
		if errors.Is(err, status.Held) { // the end of another fault has restarted its host
			continue
		}
		if err != nil {
			return fmt.Errorf("the in-sync replica on %s, after a power cut: %w", m.Host, err)
		}
	}
	return nil
}

// replicaReader reads blocks of one replica from its disk, and reports which of them it is meant to hold.
type replicaReader func(base, blocks uint64) (content []byte, has []bool, err error)

// judgeCopy checks the data of one replica, or only its secrecy if it is encrypted.
func (p *play) judgeCopy(ctx context.Context, v *pb.Volume, host string, read replicaReader) error {
	cold, has, err := read(coldBase, coldBlocks)
	if err != nil {
		return err
	}
	if p.cfg.Scenario.Encrypted || v.WrappedBy != "" { // the cluster may have failed to encrypt it
		if slices.ContainsFunc(cold, func(b byte) bool { return b != 0 }) {
			p.looked++
		}
		return secret(cold)
	}
	if has[0] {
		if err := p.judgeCold(cold, host); err != nil {
			return err
		}
	}
	area, has, err := read(areaBase, areaBlocks)
	if err != nil {
		return err
	}
	dial := func(context.Context) (check.Device, error) { return diskContent{bytes: area}, nil }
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

// peek reads blocks of a volume directly from a member's disk, and reports which of them belong to
// the given chunks.
func (r *rig) peek(v *pb.Volume, chunks []*pb.Chunk, m *pb.Member, base, blocks uint64) (content []byte, has []bool, err error) {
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
	d, err := r.openStore(m)
	if err != nil {
		return nil, nil, err
	}
	return content, has, errors.Join(store.Peek(d, reads), d.Close())
}

// openStore opens the disk of a member's store, among those of its host.
func (r *rig) openStore(m *pb.Member) (disk.Disk, error) {
	files, err := r.StoreFiles(m.Host)
	if err != nil {
		return nil, err
	}
	for _, file := range files {
		d, err := disk.OpenReadOnly(file)
		if err != nil {
			return nil, err
		}
		label, err := store.ReadLabel(d)
		if err == nil && bytes.Equal(label.ID[:], m.Store) {
			return d, nil
		}
		if err := errors.Join(err, d.Close()); err != nil {
			return nil, err
		}
	}
	return nil, fmt.Errorf("%s has no file of store %x", m.Host, m.Store)
}

// diskContent is a read-only Device over bytes read from a disk.
type diskContent struct {
	check.Device
	bytes []byte
}

func (f diskContent) ReadAt(p []byte, off int64) (int, error) { return copy(p, f.bytes[off:]), nil }

func (diskContent) Close() error { return nil }

// secret checks the on-disk ciphertext of the cold blocks. They were written in one request and
// their plaintexts all end alike, so equal endings mean that the encryption leaks.
func secret(cold []byte) error {
	var none [64]byte
	first := map[[64]byte]int{}
	for i := range len(cold) / check.BlockBytes {
		end := [64]byte(cold[(i+1)*check.BlockBytes-len(none):])
		if other, ok := first[end]; ok && end != none {
			return broken{"P10", fmt.Errorf("its disk reveals that the blocks at bytes %d and %d have the same ending", coldBase+other*check.BlockBytes, coldBase+i*check.BlockBytes)}
		}
		first[end] = i
	}
	return nil
}
