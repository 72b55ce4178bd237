// This file reads a volume as it was at one instant, although a guest may write to it.

package volumeops

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"hash/maphash"
	"strings"
	"sync/atomic"

	"github.com/cairnstore/cairn/chunk/copier"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/internal/linux"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/state"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// atOneInstant calls read, which must read each piece that has data exactly once. It succeeds only if
// those pieces are of one instant. If repeatable is set, it may call read again to start over.
//
// A volume in use is read from a temporary snapshot. Any other is read directly, which takes no space
// and changes no metadata, and so is one of which no snapshot can be taken.
func (s VolumeService) atOneInstant(ctx context.Context, name string, repeatable bool, read func(Reader) error) error {
	if ids.IsSnapshot(name) {
		return s.WithDevice(ctx, name, read)
	}
	v, err := s.Meta.Volume(ctx, name)
	if err != nil {
		return err
	}
	if IsDetached(v) || repeatable && s.Meta.Unused(ctx, v.Name, v.HolderHost) == nil {
		if err := s.whileUnwritten(ctx, name, read); !repeatable || !errors.Is(err, errWritten) {
			return err
		}
		s.Say("volume %s was written meanwhile, so the export starts again from a snapshot", name)
	}
	snapshot := "export-" + RandomWord()
	_, refused := Snapshots(s.Session).CreateOwned(ctx, snapshot, []string{name}, state.OwnerExport)
	switch {
	case refused == nil:
		defer s.leaseSnapshot(ctx, v, snapshot)()
		return s.WithDevice(ctx, ids.SnapshotName(name, snapshot), read)
	case ctx.Err() != nil:
		return refused
	}
	if err = s.whileUnwritten(ctx, name, read); errors.Is(err, errWritten) {
		return fmt.Errorf("%w; the export could not take a snapshot: %v", err, refused)
	}
	return err
}

// leaseSnapshot renews the lease of an export's snapshot until end is called, which deletes it.
func (s VolumeService) leaseSnapshot(ctx context.Context, v *pb.Volume, snapshot string) (end func()) {
	renewing, stop := context.WithCancel(ctx)
	go func() {
		for linux.Sleep(renewing, state.ExportLease/4) == nil {
			_ = Snapshots(s.Session).SetOwner(renewing, ByID(v.Id), snapshot, state.OwnerExport) // reading fails once the snapshot is gone
		}
	}()
	return func() {
		stop()
		ctx, cancel := admin.Uninterruptible(ctx)
		defer cancel()
		if err := Snapshots(s.Session).MarkDeleted(ctx, ByID(v.Id), snapshot); err != nil && status.Of(err) != status.NotFound {
			s.Say("the cluster deletes snapshot %s later: %v", ids.SnapshotName(v.Name, snapshot), err)
		}
	}
}

var errWritten = errors.New("was written during the export, so the image is not of one instant")

// whileUnwritten is WithDevice, and fails with errWritten if the volume has changed while read ran.
func (s VolumeService) whileUnwritten(ctx context.Context, name string, read func(Reader) error) error {
	return s.withLent(ctx, name, func(r *LentReader) error {
		err := readUnwritten(ctx, r, r.countWrites, read)
		if errors.Is(err, errWritten) {
			return status.Errorf(status.Conflict, "volume %s %w: run the command again, or export a snapshot", name, err)
		}
		return err
	})
}

// writeCount is the number of writes that a gateway has begun. Its zero value means unknown.
type writeCount struct {
	conn   *nbdclient.Client
	epoch  uint32
	writes uint64
}

// countWrites asks the host that has lent the volume.
func (r *LentReader) countWrites() writeCount {
	r.mu.Lock()
	conn, l := r.dev, r.l
	r.mu.Unlock()
	if l == nil {
		return writeCount{}
	}
	ctx, cancel := context.WithTimeout(r.ctx, admin.ShortWait)
	defer cancel()
	st, _ := metaclient.OnHost(ctx, r.s.Meta, l.host, pb.HostControlClient.HostStatus, &pb.HostStatusRequest{}) // then it is unknown
	for _, a := range st.GetAttachments() {
		if a.VolumeId == r.of.Volume {
			return writeCount{conn, a.Epoch, a.Writes}
		}
	}
	return writeCount{}
}

// confirmations limits how often a volume is read again to show that it has not changed.
const confirmations = 3

// readUnwritten calls read. The data is of one instant if the count of writes is the same before and after.
// A count ends when a host restarts or the volume moves. The data is then compared with the volume, again
// between two counts.
func readUnwritten(ctx context.Context, dev Reader, count func() writeCount, read func(Reader) error) error {
	seed := maphash.MakeSeed()
	first := &digestReader{Reader: dev, seed: seed}
	before := count()
	if err := read(first); err != nil {
		return err
	}
	for try := 0; ; try++ {
		after := count()
		if after == before && after != (writeCount{}) {
			return nil
		}
		if try == confirmations {
			return errWritten
		}
		before = after
		again := &digestReader{Reader: dev, seed: seed}
		if err := again.readAll(ctx); err != nil {
			return err
		}
		if again.sum.Load() != first.sum.Load() {
			return errWritten
		}
	}
}

// digestReader adds up hashes of the pieces that are read, in any order. Zeros do not count, because a
// reader may skip them.
type digestReader struct {
	Reader
	seed maphash.Seed
	sum  atomic.Uint64
}

// ReadAt implements io.ReaderAt.
func (d *digestReader) ReadAt(p []byte, off int64) (int, error) {
	n, err := d.Reader.ReadAt(p, off)
	if err == nil && bytes.Count(p, []byte{0}) < len(p) {
		d.sum.Add(maphash.Comparable(d.seed, [2]uint64{uint64(off), maphash.Bytes(d.seed, p)}))
	}
	return n, err
}

// readAll always reads the first piece, which renews a lost connection.
func (d *digestReader) readAll(ctx context.Context) error {
	skip := NextData(d.Extents, int64(d.Size()))
	return copier.Job{
		End: int64(d.Size()),
		Next: func(off int64) int64 {
			if off == 0 {
				return 0
			}
			return skip(off)
		},
		Copy: copyPiece(HiddenProgress{}, func(buf []byte, off int64) error {
			_, err := d.ReadAt(buf, off)
			return err
		}),
	}.Run(ctx)
}

// RandomWord returns eight characters that make a name unique.
func RandomWord() string { return strings.ToLower(rand.Text()[:8]) }
