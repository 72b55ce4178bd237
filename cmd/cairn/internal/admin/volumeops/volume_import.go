// This file fills a new volume from an image, a backup or a seed. The volume has a temporary name
// until it is complete.

package volumeops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"strconv"
	"sync"
	"time"

	"github.com/cairnstore/cairn/chunk/copier"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/internal/linux"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/state"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/nbd/kernel"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// checkNoDevice returns an error if the volume is connected to a kernel device on this machine.
func checkNoDevice(volume string) error {
	devices, err := kernel.Devices()
	if err != nil {
		return err
	}
	for _, d := range devices {
		if u, err := nbdclient.ParseURI(d.URI); err == nil && u.Export == volume {
			return status.Errorf(status.Held, "volume %s is the device %s on this machine: detach it with `cairn device detach %s`", volume, d.Path, ids.ShellWord(d.Path))
		}
	}
	return nil
}

const (
	ImageWait    = 24 * time.Hour // timeout of an import or export; the user can interrupt it earlier
	ImagePiece   = copier.Piece
	imageWorkers = copier.Depth
)

// FailFastWriter aborts all pending writes when one write fails. On a full pool, a write could
// otherwise wait for free space indefinitely.
type FailFastWriter struct{ Dev *copier.Target }

func (f FailFastWriter) WriteAt(p []byte, off int64) (int, error) {
	n, err := f.Dev.WriteAt(p, off)
	if err != nil {
		go func() { _ = f.Dev.Close() }() // the Close in onDevice returns the same error
	}
	return n, err
}

// partSuffix is appended to the name of a volume or file while it is being filled, so that the
// final name never refers to incomplete data.
const partSuffix = ".part"

// PartOf is the tag of a volume that is being filled. Its value is the final name.
const PartOf = state.PartOfTag

// PartName returns the temporary name of a volume. Later tries get a number, in case an unrelated
// volume has that name.
func PartName(name string, try int) string {
	suffix := partSuffix
	if try > 1 {
		suffix += strconv.Itoa(try)
	}
	return WithSuffix(name, suffix)
}

// WithSuffix appends suffix to name, and truncates name if the result would be too long.
func WithSuffix(name, suffix string) string {
	return name[:min(len(name), VolumeNameMax-len(suffix))] + suffix
}

const (
	VolumeNameMax = 63
	PartTries     = 9
)

// Unnamed returns an error if name is not a valid volume name or is already in use.
func (s VolumeService) Unnamed(ctx context.Context, name string) error {
	if err := state.CheckName("volume", name); err != nil {
		return err
	}
	_, err := s.Meta.Volume(ctx, name)
	if err == nil {
		return status.Errorf(status.Exists, "volume %s already exists: choose another name", name)
	}
	if status.Of(err) == status.NotFound {
		return nil
	}
	return err
}

// beginFilling creates the volume op under a temporary name and tags it with PartOf. If op has tags
// that identify the source, an interrupted fill from the same source is resumed, and again is true.
// The remains of an interrupted fill that cannot be resumed are replaced.
func (s VolumeService) beginFilling(ctx context.Context, op *pb.CreateVolume) (id uint64, again bool, err error) {
	name, from := op.Name, op.Tags
	op.Tags = map[string]string{PartOf: name}
	maps.Copy(op.Tags, from)
	ctx, cancel := admin.Uninterruptible(ctx)
	defer cancel()
	for try := 1; try <= PartTries; try++ {
		op.Name = PartName(name, try)
		create := func() (uint64, error) {
			res, err := s.Meta.Do(ctx, &pb.Command{Op: &pb.Command_CreateVolume{CreateVolume: op}})
			return res.GetVolume().GetId(), err
		}
		if id, err = create(); status.Of(err) != status.Exists {
			return id, false, err
		}
		v, verr := s.Meta.Volume(ctx, op.Name)
		if verr != nil {
			return 0, false, errors.Join(err, verr)
		}
		had := maps.Clone(v.Tags)
		delete(had, PartOf)
		switch of := v.Tags[PartOf]; {
		case of != name && (of != "" || had[RestoredFrom] == ""): // an unrelated volume that happens to have this name
			continue
		case v.Owner != "":
			return 0, false, ErrOwned(name, v)
		case len(from) > 0 && hasTags(v, from) && v.SizeBytes == op.SizeBytes && (op.WrappedBy == "" || op.WrappedBy == v.WrappedBy):
			s.Say("resuming with volume %s", op.Name)
			return v.Id, true, nil
		case len(had) == 0 && len(SnapshotsOf(v, nil)) > 0:
			return 0, false, status.Errorf(status.Exists, "volume %s, from an unfinished import, is not replaced because it has snapshots; %s", op.Name, DiscardHint(op.Name))
		case len(had) == 0 && len(v.Layers) == 0: // never snapshotted; the metadata service refuses the deletion while a command is filling it
			if s.Do(ctx, &pb.Command{Op: &pb.Command_DeleteVolume{DeleteVolume: &pb.DeleteVolume{Volume: ByID(v.Id)}}}) == nil {
				s.Say("removed volume %s, which an interrupted import had left", op.Name)
				id, err = create()
				return id, false, err
			}
		}
		return 0, false, status.Errorf(status.Exists, "volume %s is being filled from another source, or that was interrupted; %s", op.Name, DiscardHint(op.Name))
	}
	return 0, false, err
}

// hasTags reports whether v has all these tags.
func hasTags(v *pb.Volume, tags map[string]string) bool {
	for name, value := range tags {
		if v.Tags[name] != value {
			return false
		}
	}
	return true
}

// ByID returns the name that refers to a volume by its id.
func ByID(id uint64) string { return fmt.Sprintf("id:%d", id) }

// DiscardHint tells the user how to remove a partly filled volume.
func DiscardHint(name string) string {
	return fmt.Sprintf("to discard it, run `cairn volume detach %s` if it is attached, then `cairn volume rm %s --now`", name, name)
}

// FillVolume creates a volume and calls f to fill it. After a failure it removes the volume, unless
// the fill can be resumed. In a worker it does what fillOwned says.
func (s VolumeService) FillVolume(ctx context.Context, op *pb.CreateVolume, f func(dev *copier.Target, again bool) error) error {
	if s.TaskRun != nil {
		return s.fillOwned(ctx, op, f)
	}
	name, tagged := op.Name, len(op.Tags) > 0
	if err := s.Unnamed(ctx, name); err != nil {
		return err
	}
	id, again, err := s.beginFilling(ctx, op)
	if err != nil {
		return err
	}
	ret, err := s.WriteVolume(ctx, id, op.Name, func(dev *copier.Target) error { return f(dev, again) })
	defer ret()
	if err != nil { // it must not be removed if another command has completed it
		ctx, cancel := admin.Uninterruptible(ctx)
		defer cancel()
		_ = s.checkNotReplaced(ctx, id, op.Name, func(replaced error) { err = replaced }) // after another error, the first one stands
	}
	switch k := status.Of(err); {
	case err == nil:
		ret()
		return s.FinishFilling(ctx, id, op.Name, name)
	case errors.Is(err, errReplaced):
		return err
	case tagged && (ctx.Err() != nil || k == status.Unavailable || k == status.Timeout || k == status.Held):
		return fmt.Errorf("%w; the partial data is kept in volume %s: run the same command to resume; %s", err, op.Name, DiscardHint(op.Name))
	}
	return errors.Join(FullPool(name, op.Tenant, err), s.DiscardVolume(ByID(id)))
}

// WriteVolume borrows a volume, lets f write to it, and flushes. The caller must call ret, which
// returns the volume, even after an error. While the volume is not borrowed, a concurrent import may
// replace it and reuse its name. Every step therefore checks its id.
func (s VolumeService) WriteVolume(ctx context.Context, id uint64, name string, f func(*copier.Target) error) (ret func(), err error) {
	l, err := s.borrow(ctx, name, forWriting)
	if err != nil {
		return func() {}, err
	}
	return func() { l.end() }, s.onDevice(ctx, id, name, l, func(dev *copier.Target) error {
		if err := f(dev); err != nil {
			return err
		}
		return dev.Flush()
	})
}

// FullPool adds a remedy to an out-of-space error. NBD does not tell whether a quota was the cause.
func FullPool(name, tenant string, err error) error {
	if status.Of(err) != status.NoSpace {
		return err
	}
	if tenant != "" {
		return status.Errorf(status.NoSpace, "no space left for volume %s in the physical quota of tenant %s, or on the stores: check "+
			"`cairn tenant ls` and `cairn df`, then raise the quota, add a store or remove unused volumes with `cairn volume rm NAME --now`", name, tenant)
	}
	return status.Errorf(status.NoSpace, "no space left on the stores for volume %s: check the usage with `cairn df`, then add a store or "+
		"remove unused volumes with `cairn volume rm NAME --now`", name)
}

// FinishFilling detaches a completely filled volume and gives it its final name.
func (s VolumeService) FinishFilling(ctx context.Context, id uint64, part, name string) error {
	ctx, cancel := admin.Uninterruptible(ctx)
	defer cancel()
	v, err := s.Meta.Volume(ctx, ByID(id))
	if err == nil && v.HolderHost != "" {
		err = s.detach(ctx, part)
	}
	if err == nil {
		err = s.Do(ctx, &pb.Command{Op: &pb.Command_UpdateVolume{UpdateVolume: &pb.UpdateVolume{Volume: ByID(id), RemoveTags: []string{PartOf}}}})
	}
	if err == nil {
		err = s.nameFilled(ctx, id, name)
	}
	if err != nil {
		return fmt.Errorf("volume %s is complete, but could not be renamed to %s: %w", part, name, err)
	}
	return nil
}

// nameFilled gives a complete volume its final name. Its data is safe even if its stores still record the temporary one.
func (s VolumeService) nameFilled(ctx context.Context, id uint64, name string) error {
	err := s.Rename(ctx, ByID(id), name)
	if errors.Is(err, metaclient.ErrUnrecorded) {
		s.Say("warning: volume %s is complete and has its name: %v", name, err)
		return nil
	}
	return err
}

// DiscardVolume removes a volume that could not be filled or is no longer needed. It uses its own
// context because the operation's may have ended.
func (s VolumeService) DiscardVolume(name string) error {
	ctx, cancel := context.WithTimeout(context.Background(), admin.ShortWait)
	defer cancel()
	err := s.discardNow(ctx, name)
	for try := 1; try < discardTries && (status.Of(err) == status.Held || status.Of(err) == status.NotFound); try++ {
		linux.Sleep(ctx, RetryDelay) // its host is still attaching or detaching it for this operation
		err = s.discardNow(ctx, name)
	}
	if err != nil {
		return fmt.Errorf("cannot remove volume %s, which is no longer needed: %w", name, err)
	}
	return nil
}

const discardTries = 10

func (s VolumeService) discardNow(ctx context.Context, name string) error {
	v, err := s.Meta.Volume(ctx, name)
	if err == nil && v.HolderHost != "" {
		err = EvenUnfenced(s.Detach(ctx, DetachVolume{Name: v.Name, Force: true})) // force: on a full pool, a write may be waiting for space that this volume occupies
	}
	if err != nil {
		return err
	}
	return s.Do(ctx, &pb.Command{Op: &pb.Command_DeleteVolume{DeleteVolume: &pb.DeleteVolume{Volume: name, Discard: true}}})
}

// writePiece writes the runs of blocks in buf that are not all zeros.
func writePiece(dev io.WriterAt, buf []byte, off int64) error {
	_, err := copier.Sparse{To: dev, Block: ids.BlockSize, Remote: true}.WriteAt(buf, off)
	return err
}

// pieceBuffers holds buffers of ImagePiece bytes.
var pieceBuffers = sync.Pool{New: func() any { return new([ImagePiece]byte) }}

// copyPiece returns a copier.Job's Copy, which calls move with a buffer and adds to bar.
func copyPiece(bar admin.Progress, move func(buf []byte, off int64) error) func(context.Context, int64, int64) error {
	return func(_ context.Context, off, n int64) error {
		buf := pieceBuffers.Get().(*[ImagePiece]byte)
		clear(buf[:n])
		if err := move(buf[:n], off); err != nil {
			return err // a failed request may still refer to the buffer
		}
		pieceBuffers.Put(buf)
		bar.Add(n)
		return nil
	}
}

// onDevice opens a borrowed volume and runs f, whose requests are cancelled with ctx. If the host
// restarts, the volume is borrowed again without f noticing. If another volume has taken its name
// meanwhile, f fails instead of writing to that one. If writes were lost meanwhile, its next flush fails.
func (s VolumeService) onDevice(ctx context.Context, id uint64, name string, l *loan, f func(*copier.Target) error) error {
	ctx, abort := context.WithCancelCause(ctx)
	defer abort(nil)
	opened := false
	dev, err := nbdclient.NewPatient(ctx, func(ctx context.Context) (*nbdclient.Client, error) {
		if opened {
			l.end()
			err := s.checkNotReplaced(ctx, id, name, abort)
			var again *loan
			if err == nil {
				again, err = s.borrow(ctx, name, forWriting)
			}
			if err != nil {
				linux.Sleep(ctx, RetryDelay)
				return nil, err
			}
			*l = *again
		}
		opened = true
		dev, err := s.openLoan(ctx, l)
		if err != nil {
			return nil, err
		}
		// Check after connecting: from now on a replacement would break the connection.
		if err := s.checkNotReplaced(ctx, id, name, abort); err != nil {
			return nil, errors.Join(err, dev.Close())
		}
		return dev, nil
	}, reconnectTimeout)
	if err != nil {
		return err
	}
	end := context.AfterFunc(ctx, func() { _ = dev.Close() }) // the Close below returns the same error
	defer end()
	err = errors.Join(f(&copier.Target{Device: dev}), dev.Close())
	if cause := context.Cause(ctx); errors.Is(cause, errReplaced) {
		return cause
	}
	return err
}

var errReplaced = errors.New("it was removed meanwhile, or replaced by another import or restore")

// checkNotReplaced returns an error unless the volume still has this name. If it does not, abort is called.
func (s VolumeService) checkNotReplaced(ctx context.Context, id uint64, name string, abort context.CancelCauseFunc) error {
	v, err := s.Meta.Volume(ctx, ByID(id))
	if status.Of(err) == status.NotFound || err == nil && v.Name != name {
		err = status.Errorf(status.Conflict, "cannot fill volume %s: %w", name, errReplaced)
		abort(err)
	}
	return err
}

// ensureImported compares a.Source with what the import of the volume has recorded.
func (s VolumeService) ensureImported(ctx context.Context, a importArgs, from string, create func() error) error {
	what, want := "volume "+a.Name, &pb.CreateVolume{SizeBytes: a.SizeBytes, Replicas: a.Replicas, WrappedBy: a.Key}
	if a.Image {
		what, want.Tags = "image "+a.Name, map[string]string{ImageTag: fileName(from)}
	}
	return admin.EnsureDone(s.Session, what, func() error {
		v, err := s.Complete(ctx, a.Name)
		if err != nil {
			return err
		}
		if a.Image && v.Tags[ImageTag] == "" {
			return admin.Unfinished(what, "it is only a volume")
		}
		var d admin.Differences
		CompareSettings(&d, "", v, want)
		d.Tenant(s.Session, v.Tenant, "")
		return cmp.Or(d.Err(what), checkImported(what, v, a.Source))
	}, func() error {
		if err := s.Unnamed(ctx, a.Name); err != nil {
			return err
		}
		return create()
	})
}
