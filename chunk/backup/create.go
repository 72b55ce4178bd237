// This file creates backups.

package backup

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// backupRun is one call of Create. It works in rounds of at least saveEvery. Between rounds nothing is
// in flight, and the entry is saved.
type backupRun struct {
	r     *Repo
	x     *Index
	base  *Index
	dirty Dirty
	from  io.ReaderAt
	step  func(int64)
	began time.Time

	found       *Damage
	independent bool            // it has met damage, and shares no data unread
	siblings    []attempts      // the volume's backups when the run began
	sparse      map[string]bool // see sparsePacks
	locker      *packLocker     // of the last round, if that has locked packs
	now         int64           // the storage's time before this round; only in an immutable repository
	trusted     bool            // the last round has locked objects without reading them

	mu sync.Mutex // guards x and step during a round
}

// Create completes backup x, which Begin has recorded. It reads the dirty pieces from the snapshot
// and takes all others from base, or treats them as zeros if base is nil. It continues where an
// earlier call or attempt has stopped. step receives the number of bytes processed, and 0 for other
// progress. If from has a method Unchanged(context.Context) error, the backup is published only if
// that succeeds after the last read.
//
// If the data that it would share is damaged, it records that, and reads everything from the snapshot.
func (r *Repo) Create(ctx context.Context, x, base *Index, dirty Dirty, from io.ReaderAt, step func(int64)) error {
	b := r.newBackupRun(x, base, dirty, from, step)
	err := b.run(ctx)
	if status.Of(err) != status.Corrupt || b.found.isEmpty() && !errors.Is(err, errSourceDamaged) {
		return err
	}
	if err := b.found.record(ctx, nil, b.alive); err != nil {
		return err
	}
	b.independent, b.now, b.trusted = true, 0, false
	x.takeProgress(&Index{})
	return b.run(ctx)
}

var errSourceDamaged = errors.New("its base is damaged")

func (r *Repo) newBackupRun(x, base *Index, dirty Dirty, from io.ReaderAt, step func(int64)) *backupRun {
	return &backupRun{r: r, x: x, base: base, dirty: dirty, from: from, step: step, began: r.now(), found: r.newDamage()}
}

func (b *backupRun) run(ctx context.Context) error {
	r, x := b.r, b.x
	if !b.independent {
		if complete, err := b.resume(ctx); err != nil {
			return err
		} else if complete && slices.Contains(withID(b.siblings, x.ID), x.file(stateRunning)) {
			return b.conclude(ctx)
		} else if complete {
			return nil
		}
	}
	if x.Left == nil {
		if err := b.planPacked(ctx); err != nil {
			return err
		}
		x.Left.Repairing = b.independent
	}
	b.step(max(0, b.dirty.Bytes()-x.Left.Read.Bytes()))
	for first := true; ; first = false {
		if err := b.prepareRound(ctx); err != nil {
			return err
		}
		round := b.packRound
		if len(x.Left.Read) == 0 && b.r.needsOwnPack(x) {
			round = b.ownPackRound
		} else if len(x.Left.Read) == 0 {
			if round = b.lockPacksRound; len(x.Left.Lock) == 0 {
				return b.publish(ctx)
			}
			b.trusted = x.Left.SafeUntilUnix > b.now+int64(maxClockSkew.Seconds())
		}
		if !first || x.Attempt > 1 { // a sweep may then free what earlier attempts have left
			if err := r.putIndex(ctx, stateRunning, x); err != nil {
				return err
			}
		}
		if err := round(ctx); err != nil {
			return err
		}
	}
}

// hasProgress reports whether another attempt can continue from an entry.
func (x *Index) hasProgress() bool {
	return x.Left != nil && !x.Left.Unconfirmed
}

// takeProgress replaces the work that x has done with that of another attempt.
func (x *Index) takeProgress(from *Index) {
	x.Chunks, x.Done, x.Left = from.Chunks, from.Done, from.Left
	x.Read, x.Written, x.Stored, x.LockedUntilUnix = from.Read, from.Written, from.Stored, from.LockedUntilUnix
	if x.Chunks == nil {
		x.Chunks = map[uint32]string{}
	}
}

// resume takes over the progress of the highest attempt that has made any. Sweeps have respected that
// attempt's files, but not those of the attempts below it. It reports whether this attempt is
// complete already.
func (b *backupRun) resume(ctx context.Context) (complete bool, err error) {
	r, x := b.r, b.x
	b.siblings, err = r.indexFiles(ctx, x.Volume)
	if err = cmp.Or(err, r.checkRecord(ctx)); err != nil {
		return false, err
	}
	a := withID(b.siblings, x.ID)
	complete = a.top() == x.file(stateComplete)
	if !complete && a.top() != x.file(stateRunning) {
		return false, r.errOutranked(x, a.top())
	}
	x.takeProgress(&Index{})
	for _, f := range a {
		if f.state == stateDropped {
			break
		}
		was, err := r.getIndex(ctx, f.path())
		if kind := status.Of(err); !complete && (kind == status.NotFound || kind == status.Corrupt) {
			break
		}
		if err != nil {
			return false, err
		}
		if complete {
			*x = *was
			return true, r.loadState(ctx, x)
		}
		if f.state == stateComplete {
			was.Left = &Work{Read: Dirty{}, Lock: map[uint32]bool{}, SafeUntilUnix: was.LockedUntilUnix, From: ids.SnapshotName(was.Volume, cmp.Or(was.Base, was.ID))}
		}
		if was.hasProgress() {
			if x.sameSource(was) {
				return false, b.takeOver(ctx, f, was)
			}
			break
		}
	}
	return false, nil
}

// takeOver continues from was, the content of a file, unless its packs may be gone.
func (b *backupRun) takeOver(ctx context.Context, f indexFile, was *Index) error {
	b.x.takeProgress(was)
	if claimed, err := b.claim(ctx, f); !claimed {
		b.x.takeProgress(&Index{})
		return err
	}
	return b.confirmLocks(ctx)
}

// sameSource reports whether x can continue the attempt y. The content of a document may differ between
// attempts.
func (x *Index) sameSource(y *Index) bool {
	sameWay := x.Base == y.Base && x.Rewrite == y.Rewrite || y.Left != nil && y.Left.From == ""
	return sameWay && x.Version == y.Version && x.VolumeID == y.VolumeID && x.CutUnixNs == y.CutUnixNs && x.Restores == y.Restores && x.SizeBytes == y.SizeBytes && !isDocument(x.Volume)
}

// prepareRound checks that the backup may go on, and adds the work that the passing of time has caused.
func (b *backupRun) prepareRound(ctx context.Context) error {
	r, x := b.r, b.x
	if _, err := b.checkCounts(ctx, stateRunning); err != nil {
		return err
	}
	if x.Task != 0 {
		if err := r.checkNotConverting(ctx); err != nil {
			return err
		}
	}
	return b.chooseDate(ctx)
}

// checkCounts fails unless this attempt's file is the highest, in the repository that was opened.
func (b *backupRun) checkCounts(ctx context.Context, state fileState) (attempts, error) {
	a, err := b.r.attemptsOf(ctx, b.x.Volume, b.x.ID)
	if err = cmp.Or(err, b.r.checkRecord(ctx)); err == nil && a.top() != b.x.file(state) {
		err = b.r.errOutranked(b.x, a.top())
	}
	return a, err
}

func (x *Index) recordCopy(cc *packedCopy) {
	c, list := cc.chunk, cc.list
	if delete(x.Chunks, c); list != "" {
		x.Chunks[c] = list
	}
	if x.Left.Read[c] &^= cc.pieces; x.Left.Read[c] == 0 {
		if x.Done == nil {
			x.Done = map[uint32]bool{}
		}
		x.Done[c] = true
		delete(x.Left.Read, c)
	}
}

// withSpan lends the MiB at off to use. It is shorter, or empty, at the end of the snapshot, and empty if it is
// known to be zeros.
func (b *backupRun) withSpan(off uint64, zero bool, use func([]byte) error) error {
	x := b.x
	size := min(PieceBytes, x.SizeBytes-min(off, x.SizeBytes))
	if size == 0 || zero {
		return use(nil)
	}
	return withBuffer(func(buf []byte) error {
		n, err := b.from.ReadAt(buf[:size], int64(off))
		if uint64(n) < size || err != nil && err != io.EOF {
			return fmt.Errorf("snapshot %s of volume %s cannot be read at byte %d: %w", x.Snapshot, x.Volume, off, cmp.Or(err, io.ErrUnexpectedEOF))
		}
		return use(buf[:size])
	})
}

// count reports that a MiB is copied.
func (b *backupRun) count(read, written, stored int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.x.Read += uint64(read)
	b.x.Written += uint64(written)
	b.x.Stored += uint64(stored)
	b.step(PieceBytes)
}

// alive reports progress that is not measured in bytes.
func (b *backupRun) alive() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.step(0)
}

var zeros [PieceBytes]byte

func isZero(data []byte) bool { return bytes.Equal(data, zeros[:len(data)]) }

// publish writes the index of the complete backup, and removes the entry.
func (b *backupRun) publish(ctx context.Context) error {
	r, x, from, repairing := b.r, b.x, b.x.Left.From, b.x.Left.Repairing
	if err := b.checkUndamaged(ctx); err != nil {
		return err
	}
	if err := r.secureDependencies(ctx, x, x.LockedUntilUnix, b.now, b.step); err != nil {
		return err
	}
	if source, ok := b.from.(interface{ Unchanged(context.Context) error }); ok {
		if err := source.Unchanged(ctx); err != nil {
			return err
		}
	}
	full := *x
	full.Done, full.Left = nil, nil
	if err := r.putIndex(ctx, stateComplete, &full); err != nil {
		return err
	}
	*x = full
	why, err := r.damageOfAny(ctx, append([]string{from}, x.Parts...)...) // see Damage.record
	if why != "" {
		err = r.mark(ctx, x, why, false)
	}
	if err != nil {
		return err
	}
	a, err := b.checkCounts(ctx, stateComplete)
	if err == nil {
		err = r.removeOutranked(ctx, a)
	}
	if err != nil {
		return err
	}
	if repairing && why == "" {
		if err := r.removeMark(ctx, x.Name()); err != nil {
			return err
		}
	}
	return b.conclude(ctx)
}

// conclude replaces the entry of a complete backup with its receipt. While the entry exists, a deletion leaves a
// file, so that a late receipt means nothing.
func (b *backupRun) conclude(ctx context.Context) error {
	if err := b.r.putReceipt(ctx, b.x); err != nil {
		return err
	}
	err := b.r.remove(ctx, b.x.file(stateRunning).path())
	if err == nil && b.x.Order != 0 { // release 1.2.0 would leave the outlines unencrypted in a conversion
		_ = b.r.updateOutlines(ctx, b.x.Volume, b.alive) // the backup is complete, and listings read what the outlines lack
	}
	return err
}

// checkUndamaged fails if the backup or its base has a mark, or if a pack was lost during a long run.
func (b *backupRun) checkUndamaged(ctx context.Context) error {
	r, x := b.r, b.x
	if !x.Left.Repairing {
		if why, err := r.damageOfAny(ctx, x.Left.From, x.Name()); err != nil || why != "" {
			return cmp.Or(err, status.Errorf(status.Corrupt, "backup %s is incomplete: %w", x.Name(), errSourceDamaged))
		}
	}
	if r.now().Sub(b.began) < maxSaveInterval {
		return nil
	}
	return b.checkPacksExist(ctx, x.packs())
}
