// This file implements the events that need a cluster prepared for them: two accepted losses of data,
// and overwrites on a crowded store.

package lifecycle

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"slices"
	"syscall"

	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/proto/pb"
)

func lossEvents() []*operation {
	withReplicas := func(n int) func(*generator) []string {
		return func(g *generator) []string {
			return all(g.volume(func(id string, v *volume) bool { return g.suitsLoss(id, n) }), g.name("b"))
		}
	}
	return []*operation{
		{name: "recover", args: []argument{argVolume, argName}, commands: []string{"volume recover"}, event: recoverOlderReplica, draw: withReplicas(2)},
		{name: "accept-loss", args: []argument{argVolume, argName}, commands: []string{"store drain"}, event: acceptLoss, draw: withReplicas(1)},
		{name: "overwrite", event: overwrite, draw: func(*generator) []string { return all() }},
	}
}

// suitsLoss reports whether a volume has a number of replicas, and can be backed up. Its blocks must
// be recognisable on the disk.
func (r *round) suitsLoss(id string, replicas int) bool {
	v := r.usable(id)
	return v != nil && v.replicas == replicas && slices.Equal(v.keys, []string{""}) && !r.seen(id).GetParting()
}

// prepareLoss writes a volume's first block, and returns the replicas that have it.
func (r *round) prepareLoss(ctx context.Context, id string, replicas int) (members []*pb.Member, err error) {
	if err := inOrder(ctx, r.repair, r.returnToService, r.undeleteAll, r.settle); err != nil || !r.suitsLoss(id, replicas) || len(r.hosts) <= replicas {
		return nil, cmp.Or(err, errSkipped)
	}
	if err := r.verifyOn(ctx, id, cmp.Or(r.holder(id), r.hosts[0].name)); err != nil {
		return nil, err
	}
	if err := r.writeFirstBlock(ctx, id); err != nil {
		return nil, err
	}
	if err := r.settle(ctx); err != nil {
		return nil, err
	}
	return r.firstReplicas(ctx, id)
}

// firstReplicas returns the members that have a volume's first chunk.
func (r *round) firstReplicas(ctx context.Context, id string) ([]*pb.Member, error) {
	chunks, err := r.chunks(ctx, r.seen(id))
	if err != nil || len(chunks) == 0 || chunks[0].Index != 0 {
		return nil, cmp.Or(err, violated(data, "%s was written at byte 0, and has no first chunk", r.seen(id).Name))
	}
	return slices.DeleteFunc(slices.Clone(r.seen(id).Members), func(m *pb.Member) bool { return !hasReplica(chunks[0], m) }), nil
}

// writeFirstBlock writes and flushes the first block of an attached volume.
func (r *round) writeFirstBlock(ctx context.Context, id string) error {
	if err := r.observe(ctx); err != nil {
		return err
	}
	r.stamps++
	v, host, w := r.model.volumes[id], r.holder(id), write{blocks: 1, value: r.stamps}
	w.applyTo(v.contents)
	return r.asGuest(ctx, host, v.name, func(disk *openExport) error {
		if err := w.send(disk); err != nil {
			return violated(data, "a write to %s on %s at byte 0 fails: %v", v.name, host, err)
		}
		return flush(disk, v.name, host)
	})
}

// backUpChanges runs without a guest, whose writes would make the backup read a lost block's neighbourhood again.
func (r *round) backUpChanges(ctx context.Context, id, name string) error {
	return r.take(ctx, Step{Op: "backup", Args: []string{id, name, "idle"}})
}

// recoverOlderReplica follows "The limit of two replicas" in the manual. A volume is written and backed
// up while one of its hosts is down, loses the other, and is recovered from the older replica. The newer
// one returns, and must be kept until a decision. Every other time, that brings all its writes back. The
// next backup must hold what the volume holds, and not what it has lost.
func recoverOlderReplica(ctx context.Context, r *round, a []string) error {
	id := a[0]
	members, err := r.prepareLoss(ctx, id, 2)
	if err != nil || len(members) != 2 {
		return cmp.Or(err, errSkipped)
	}
	older, newer := r.named(members[0].Host), r.named(members[1].Host)
	if err := r.verifyOn(ctx, id, newer.name); err != nil {
		return err
	}
	name, kept := r.model.volumes[id].name, r.model.volumes[id].copy().contents
	if err := stopHost(ctx, r, []string{older.name, "shutdown"}); err != nil {
		return err
	}
	if r.usable(id) == nil { // its origin has only one replica
		return cmp.Or(r.startHost(ctx), errSkipped)
	}
	if err := r.writeFirstBlock(ctx, id); err != nil {
		return err
	}
	if err := r.backUpChanges(ctx, id, a[1]+"-lost"); err != nil {
		return err
	}
	stop(syscall.SIGKILL, newer)
	if err := r.start(older); err != nil {
		return err
	}
	r.down = newer
	if err := r.awaitHost(ctx, older); err != nil {
		return err
	}
	var without []string
	for _, m := range r.seen(id).Members {
		if m.Host == newer.name {
			without = append(without, "--without", fmt.Sprintf("%x", m.Store))
		}
	}
	if err := r.recoverVolume(ctx, name, without...); err != nil {
		return err
	}
	if err := r.start(newer); err != nil {
		return err
	}
	if err := r.awaitHost(ctx, newer); err != nil {
		return err
	}
	if _, err := r.insist(ctx, "volume", "attach", name, "--host", older.name); err != nil { // its writer examines the replica
		return err
	}
	if err := r.awaitFinding(ctx, "replica-diverged", newer.name+" has a flushed write that "+name+" lacks"); err != nil {
		return err
	}
	if r.stamps%2 == 0 {
		err = r.recoverVolume(ctx, name)
	} else {
		now := r.model.volumes[id].contents
		for offset := range now.upTo(r.model.volumes[id].size) { // a chunk that is on a third host has lost nothing
			now.allow(offset, kept.at(offset)...)
		}
		now[0] = kept.at(0)
		r.trace("  the diverged replica is discarded")
		_, err = r.must(ctx, "volume", "recover", name, "--discard-diverged")
	}
	if err != nil {
		return err
	}
	return r.endRecovery(ctx, id, a[1])
}

// endRecovery ends a recovery whose hosts are all back, and checks the volume and its next backup.
func (r *round) endRecovery(ctx context.Context, id, backup string) error {
	r.down, r.stranded, r.admitted = nil, nil, ""
	if err := r.settle(ctx); err != nil {
		return err
	}
	if err := r.backUpChanges(ctx, id, backup); err != nil { // before the guests write again
		return fmt.Errorf("after `volume recover`: %w", err)
	}
	if err := r.resume(ctx); err != nil {
		return err
	}
	if err := r.verify(ctx, id, ""); err != nil {
		return fmt.Errorf("after `volume recover`: %w", err)
	}
	return nil
}

// acceptLoss drains a store that cannot read one block of a volume's only replica. The chunk must stay
// until the loss is accepted, and then that block must fail, and no other.
func acceptLoss(ctx context.Context, r *round, a []string) error {
	id := a[0]
	members, err := r.prepareLoss(ctx, id, 1)
	if err != nil || len(members) != 1 {
		return cmp.Or(err, errSkipped)
	}
	if err := r.backUpChanges(ctx, id, a[1]+"-base"); err != nil {
		return err
	}
	if err := r.writeFirstBlock(ctx, id); err != nil { // no snapshot has this one
		return err
	}
	d, store, name := r.named(members[0].Host), fmt.Sprintf("%x", members[0].Store), r.model.volumes[id].name
	var shown struct{ Path string }
	if err := r.decode(ctx, &shown, "store", "show", store); err != nil {
		return err
	}
	at, err := find(shown.Path, blockOf(r.stamps, 0))
	if err != nil {
		return err
	}
	repairDisk, err := onStores(fault.Unreadable, fmt.Sprintf("%d..%d", at, at+blockBytes))(ctx, r, d)
	if err != nil {
		return err
	}
	if err := errors.Join(r.drainAndAccept(ctx, id, store), repairDisk()); err != nil {
		return err
	}
	r.failedExports = union(r.failedExports, []string{name})
	err = r.asGuest(ctx, r.holder(id), name, func(disk *openExport) error {
		if _, err := disk.ReadAt(make([]byte, blockBytes), 0); err == nil {
			return violated(data, "the loss of the first block of %s was accepted, and a read of it succeeds", name)
		}
		return nil
	})
	if err != nil {
		return err
	}
	if err := r.writeFirstBlock(ctx, id); err != nil {
		return err
	}
	if err := inOrder(ctx, r.returnToService, r.resume); err != nil {
		return err
	}
	if err := r.verifyAll(ctx, d.name); err != nil {
		return fmt.Errorf("after `store drain --accept-loss`: %w", err)
	}
	return r.backUpChanges(ctx, id, a[1])
}

// drainAndAccept drains a store, and accepts the loss once the store reports an unreadable block.
func (r *round) drainAndAccept(ctx context.Context, id, store string) error {
	stays := func() (bool, error) {
		if err := r.observe(ctx); err != nil {
			return false, err
		}
		members, err := r.firstReplicas(ctx, id)
		return slices.ContainsFunc(members, func(m *pb.Member) bool { return fmt.Sprintf("%x", m.Store) == store }), err
	}
	if _, err := r.insist(ctx, "store", "drain", store); err != nil {
		return err
	}
	name := r.model.volumes[id].name
	err := r.eventually(ctx, func() error {
		var shown struct{ BadBlockCount int }
		err := r.decode(ctx, &shown, "store", "show", store)
		switch there, failed := stays(); {
		case err != nil || failed != nil:
			return final(errors.Join(err, failed))
		case !there:
			return final(violated(data, "the only replica of %s has left a disk that cannot read it, and nobody has accepted the loss", name))
		case shown.BadBlockCount == 0:
			return violated(truth, "a drain cannot read a block of %s, and `store show` lists none", name)
		}
		return nil
	})
	if err != nil {
		return err
	}
	if _, err := r.insist(ctx, "store", "drain", store, "--accept-loss"); err != nil {
		return err
	}
	return r.eventually(ctx, func() error {
		if there, err := stays(); err != nil || !there {
			return final(err)
		}
		return violated(progress, "the loss on store %s was accepted, and %s stays there", store[:8], name)
	})
}

// find returns the offset of a block in a file.
func find(path string, block []byte) (offset int64, err error) {
	f, err := os.Open(path)
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	for in, got := bufio.NewReaderSize(f, 1<<20), make([]byte, blockBytes); ; offset += blockBytes {
		if _, err := io.ReadFull(in, got); err != nil {
			return 0, fmt.Errorf("searching %s for a flushed block: %w", path, err)
		}
		if bytes.Equal(got, block) {
			return offset, nil
		}
	}
}

// A volume of crowdBytes takes two thirds of the capacity of a store of size crowdedStore.
const (
	crowdedStore = "400M"
	crowdBytes   = 192 << 20
)

// overwrite keeps compaction busy on a crowded store while its disk is sick. Writes may wait for the
// fault to pass, and must then go on.
func overwrite(ctx context.Context, r *round, _ []string) error {
	if r.sick == nil || r.storeSize != crowdedStore || len(r.hosts) != 1 || len(r.hosts[0].disks) != 1 || len(r.volumes) > 0 {
		return errSkipped
	}
	r.endFaultNow("the store is filled first")
	host := r.hosts[0].name
	if err := r.attachFiller(ctx, host, crowdBytes, 1); err != nil {
		return err
	}
	c := &crowd{round: r, rng: rand.New(rand.NewPCG(1, 1)), last: make([]stamp, crowdBytes/windowBytes)}
	if err := inOrder(ctx, c.write, c.write, r.injectFault, c.write, c.write, r.passFault, c.write, c.check); err != nil {
		return fmt.Errorf("while a crowded store was overwritten: %w", err)
	}
	return r.discard(ctx, filler)
}

// A crowd is the guest of the step overwrite. It writes pieces of windowBytes.
type crowd struct {
	*round
	rng  *rand.Rand
	last []stamp // of each piece
}

// write writes as many pieces as the volume has: each of them at first, and random ones later.
func (c *crowd) write(ctx context.Context) error {
	return c.asGuest(ctx, c.hosts[0].name, filler, func(disk *openExport) error {
		for i := range c.last {
			if c.last[i] != 0 {
				i = c.rng.IntN(len(c.last))
			}
			c.stamps++
			c.last[i] = c.stamps
			c.sick.extend() // the fault passes only when a write waits
			if _, err := disk.WriteAt(c.piece(i), int64(i)*windowBytes); err != nil {
				return violated(data, "a write at byte %d fails: %v", i*windowBytes, err)
			}
		}
		return nil
	})
}

func (c *crowd) piece(i int) []byte {
	return bytes.Repeat(binary.BigEndian.AppendUint64(nil, uint64(c.last[i])), windowBytes/8)
}

func (c *crowd) check(ctx context.Context) error {
	return c.asGuest(ctx, c.hosts[0].name, filler, func(disk *openExport) error {
		got := make([]byte, windowBytes)
		for i := range c.last {
			if _, err := disk.ReadAt(got, int64(i)*windowBytes); err != nil || !bytes.Equal(got, c.piece(i)) {
				return violated(data, "write %d at byte %d is not read back (error: %v)", c.last[i], i*windowBytes, err)
			}
		}
		return nil
	})
}
