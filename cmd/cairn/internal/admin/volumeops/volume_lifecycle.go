// This file resizes, recovers, removes and undeletes volumes.

package volumeops

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/request"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/internal/linux"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/reason"
	"github.com/cairnstore/cairn/proto/status"
)

// Recover makes a host compare the replicas of a volume that has none in sync.
func (s VolumeService) Recover(ctx context.Context, r *pb.RecoverVolumeRequest) (*pb.RecoveryReport, error) {
	v, err := s.Meta.Volume(ctx, r.Volume)
	if err != nil {
		return nil, err
	}
	host, err := s.ChooseHost(ctx, v, true)
	if err != nil {
		return nil, err
	}
	rep, err := metaclient.OnHost(ctx, s.Meta, host, pb.HostControlClient.RecoverVolume, r)
	return rep.GetReport(), err
}

// DefaultKeep is the default time for which a volume can be undeleted, or a shrink undone.
const DefaultKeep = 24 * time.Hour

// ResizeVolume describes a change of a volume's size. The fields after SizeBytes apply only
// to shrinking.
type ResizeVolume struct {
	request.Sets `kind:"volume" unless:"drop-snapshots"`

	Name          string       `json:"-" path:"name" doc:"name"`
	Relative      bool         `json:"relative,omitempty" doc:"sizeBytes is an amount to add"`
	SizeBytes     uint64       `json:"sizeBytes" flag:"size,size,required" doc:"new size, such as 200G, or amount to add, such as +10G"`
	GrowOnly      bool         `json:"growOnly,omitempty" flag:"grow-only" doc:"refuse to shrink the volume"`
	DiscardTail   bool         `json:"discardTail,omitempty" flag:"discard-tail" doc:"shrink even if there is data beyond the new end, which must then be a chunk boundary"`
	Force         bool         `json:"force,omitempty" flag:"force" doc:"shrink even if a client has the volume open, or into a partition or file system"`
	Keep          request.Span `json:"keep,omitempty" flag:"keep" default:"24h" doc:"period during which the shrink can be undone, such as 12h or 7d"`
	DropSnapshots bool         `json:"dropSnapshots,omitempty" flag:"drop-snapshots" doc:"delete the larger snapshots that backups, policies and rollbacks own; the next backup then reads the whole volume"`
}

// Resize grows or shrinks a volume. It refuses to discard data unless r.DiscardTail is set.
func (s VolumeService) Resize(ctx context.Context, r ResizeVolume) error {
	if r.Relative {
		return s.growBy(ctx, r.Name, r.SizeBytes)
	}
	if r.SizeBytes == 0 {
		return status.Errorf(status.Invalid, "the size is missing or 0: give the new size of the volume")
	}
	v, err := s.Meta.Volume(ctx, r.Name)
	if err != nil {
		return err
	}
	if r.SizeBytes < v.SizeBytes && r.GrowOnly {
		return status.Errorf(status.Conflict, "volume %s has %s, so %s would shrink it: give a larger size, or omit --grow-only", v.Name, ids.FormatSize(v.SizeBytes), ids.FormatSize(r.SizeBytes))
	}
	if r.SizeBytes < v.SizeBytes {
		return s.shrinkPastSnapshots(ctx, v, r)
	}
	if err := CutOff(ctx, func() (*pb.Volume, error) { return s.Meta.Volume(ctx, v.Name) }); err != nil {
		return err
	}
	if err := s.Grow(ctx, v.Name, r.SizeBytes); err != nil {
		return err
	}
	s.Say("volume %s is now %s", v.Name, ids.FormatSize(r.SizeBytes))
	v.SizeBytes = r.SizeBytes
	s.noteOversize(ctx, v)
	return nil
}

// Grow enlarges a volume and waits until its client sees the new size.
func (s VolumeService) Grow(ctx context.Context, name string, bytes uint64) error {
	res, err := s.Meta.Do(ctx, &pb.Command{Op: &pb.Command_ResizeVolume{ResizeVolume: &pb.ResizeVolume{Volume: name, SizeBytes: bytes}}})
	if err != nil {
		return err
	}
	return s.awaitNewSize(ctx, res.Volume)
}

// awaitNewSize returns when the volume's client sees the new size. The host would learn of it
// anyway; the call provides the confirmation.
func (s VolumeService) awaitNewSize(ctx context.Context, v *pb.Volume) error {
	if v.HolderHost == "" {
		return nil
	}
	lost, err := s.HostLost(ctx, v.HolderHost, v.Name, false)
	if lost {
		s.Say("host %s is down: the client of volume %s will see the new size when the volume is served again", v.HolderHost, v.Name)
		return nil
	}
	if err == nil {
		err = metaclient.TellHost(ctx, s.Meta, v.HolderHost, pb.HostControlClient.RefreshVolume, &pb.VolumeRef{Volume: v.Name})
		if status.Of(err) == status.NotFound {
			return nil // a repair or a command has just detached it, or the attach is still in progress
		}
	}
	if err != nil {
		return fmt.Errorf("volume %s has been resized, but its client on host %s does not see the new size yet: %w", v.Name, v.HolderHost, err)
	}
	s.noteSATADisk(ctx, v.Name)
	return nil
}

// shrinkPastSnapshots shrinks a volume. It deletes snapshots only once nothing else stands in the
// way, which the gateway checks before the metadata refuses because of them.
func (s VolumeService) shrinkPastSnapshots(ctx context.Context, v *pb.Volume, r ResizeVolume) error {
	owned, err := Snapshots(s.Session).blockingSnapshots(ctx, v, r.DropSnapshots, "shrink", "are larger than "+ids.FormatSize(r.SizeBytes),
		func(l *pb.Layer) bool { return l.SizeBytes > r.SizeBytes })
	if err != nil {
		return err
	}
	if err := Snapshots(s.Session).ClearUnfinished(ctx, v); err != nil {
		return err
	}
	q := &pb.ShrinkVolumeRequest{Volume: v.Name, SizeBytes: r.SizeBytes, DiscardTail: r.DiscardTail, KeepSeconds: units.Seconds(r.Keep.Duration()), Force: r.Force}
	err = s.shrink(ctx, v, q)
	if why := reason.Of(err); len(owned) == 0 || why.GetCode() != pb.Reason_SNAPSHOT_TOO_LARGE || why.Snapshot != owned[0].Name {
		return err
	}
	if err := Snapshots(s.Session).dropSnapshots(ctx, v, owned); err != nil {
		return err
	}
	return s.shrink(ctx, v, q)
}

// shrink runs the shrink on the volume's gateway.
func (s VolumeService) shrink(ctx context.Context, v *pb.Volume, r *pb.ShrinkVolumeRequest) error {
	err := s.WhileAttached(ctx, v.Name, func(host string) error {
		return metaclient.TellHost(ctx, s.Meta, host, pb.HostControlClient.ShrinkVolume, r)
	})
	if err != nil {
		return err
	}
	when := "within " + units.Span(time.Duration(r.KeepSeconds)*time.Second)
	if now, err := s.Meta.Volume(ctx, v.Name); err == nil && now.TailKeptUnixNs > 0 && now.TailKeptUnixNs == now.UndoUnixNs {
		when = "until " + units.Time(now.UndoUnixNs) + KeptLonger
	}
	s.Say("volume %s is now %s; `cairn volume undo-shrink %s` restores it to %s %s", v.Name, ids.FormatSize(r.SizeBytes), v.Name, ids.FormatSize(max(v.SizeBytes, v.ShrunkFrom)), when)
	return nil
}

// UndoShrink names a volume that was shrunk.
type UndoShrink struct {
	request.Acts

	Name   string `json:"-" path:"name" doc:"name"`
	Forget bool   `json:"forget,omitempty" flag:"forget" doc:"make the shrink permanent now instead"`
}

// UndoShrink restores the size and the data that a volume had before it was shrunk.
func (s VolumeService) UndoShrink(ctx context.Context, r UndoShrink) error {
	res, err := s.Meta.Do(ctx, &pb.Command{Op: &pb.Command_UndoShrink{UndoShrink: &pb.UndoShrink{Volume: r.Name, Forget: r.Forget}}})
	if err != nil && !errors.Is(err, metaclient.ErrUnrecorded) {
		return err
	}
	return errors.Join(s.awaitNewSize(ctx, res.Volume), err)
}

// IsDetached reports whether no host holds a volume, other than to repair it.
func IsDetached(v *pb.Volume) bool { return v.HolderHost == "" || v.Maintenance }

// removeRetries limits the attempts to remove a volume that a host is copying in the background.
const removeRetries = 10

// RemoveVolume describes the deletion of a volume.
type RemoveVolume struct {
	request.Removes `kind:"volume"`

	Name  string       `json:"-" path:"name" doc:"name"`
	Keep  request.Span `json:"-" query:"keep" flag:"keep" default:"24h" doc:"period during which the volume can be undeleted, such as 12h or 7d"`
	Now   bool         `json:"-" query:"now" flag:"now" doc:"delete permanently: at once for an administrator, otherwise after the minimum undelete period"`
	Force bool         `json:"-" query:"force" flag:"force" doc:"delete even if a client is reading one of its snapshots, or it is attached on a lost host"`
}

// Remove deletes a volume.
func (s VolumeService) Remove(ctx context.Context, r RemoveVolume) error {
	if r.Now {
		r.Keep = 0
	}
	v, err := s.Meta.Volume(ctx, r.Name)
	if err == nil && len(v.Layers) > 0 && IsDetached(v) && !r.Force { // a client may be reading its snapshots
		err = s.Meta.Unused(ctx, r.Name, "")
	}
	if err != nil {
		return err
	}
	op := &pb.Command{Op: &pb.Command_DeleteVolume{DeleteVolume: &pb.DeleteVolume{Volume: r.Name, KeepSeconds: units.Seconds(r.Keep.Duration())}}}
	res, err := s.Meta.Do(ctx, op)
	if status.Of(err) == status.Held && v.HolderHost != "" && (r.Force || v.Borrowed) {
		lost, derr := s.detachIfLost(ctx, r.Name, v.HolderHost, false)
		if EvenUnfenced(derr) != nil {
			return derr
		}
		if lost {
			res, err = s.Meta.Do(ctx, op)
		}
	}
	for try := 1; (v.Parting || v.Rekeying) && status.Of(err) == status.Held && try < removeRetries; try++ { // a background copy may just have started or finished
		var now *pb.Volume
		if now, err = s.Meta.Volume(ctx, r.Name); err == nil && now.Borrowed {
			err = s.detach(ctx, r.Name) // refused if a command has borrowed it too
		}
		if err == nil {
			res, err = s.Meta.Do(ctx, op)
		}
		if err != nil && linux.Sleep(ctx, RetryDelay) != nil {
			break
		}
	}
	if err == nil && (r.Keep > 0 || res.Volume.Prolonged) {
		why := ""
		if res.Volume.Prolonged {
			why = KeptLonger + ", and uses space and quota unless an administrator purges it"
		}
		s.Say("volume %s has been removed; you can restore it with `cairn volume undelete id:%d` until %s%s", r.Name, res.Volume.Id, units.Time(res.Volume.PurgeUnixNs), why)
	}
	return err
}

// UndeleteVolume names a deleted volume to restore.
type UndeleteVolume struct {
	request.Acts

	Name    string `json:"-" path:"name" doc:"name"`
	NewName string `json:"name,omitempty" flag:"name" doc:"new name of the volume (default: its old name)"`
}

// Undelete restores a deleted volume.
func (s VolumeService) Undelete(ctx context.Context, r UndeleteVolume) error {
	return s.Do(ctx, &pb.Command{Op: &pb.Command_UndeleteVolume{UndeleteVolume: &pb.UndeleteVolume{Volume: r.Name, Name: r.NewName}}})
}

// PurgeVolume names the deleted volume to purge.
type PurgeVolume struct {
	request.Removes `kind:"deleted volume"`

	Name string `json:"-" path:"name" doc:"name"`
}

// Purge permanently removes a deleted volume before its retention period ends.
func (s VolumeService) Purge(ctx context.Context, r PurgeVolume) error {
	return s.Do(ctx, &pb.Command{Op: &pb.Command_PurgeVolume{PurgeVolume: &pb.PurgeVolume{Volume: r.Name}}})
}

// tailRemovalWait is the timeout for the incremental removal of a shrunk volume's tail.
const tailRemovalWait = 30 * time.Second

// CutOff waits until the data that a permanent shrink left beyond a volume's end has been removed.
// The volume must not grow over that data.
func CutOff(ctx context.Context, look func() (*pb.Volume, error)) error {
	for end := time.Now().Add(tailRemovalWait); ; linux.Sleep(ctx, 50*time.Millisecond) {
		v, err := look()
		switch {
		case err != nil || v.ShrunkFrom == 0 || v.UndoUnixNs > time.Now().UnixNano():
			return err
		case ctx.Err() != nil:
			return ctx.Err()
		case time.Now().After(end):
			return status.Errorf(status.Conflict, "the data beyond the end of volume %s is still being removed after a shrink: retry in a minute", v.Name)
		}
	}
}

// noteSATADisk says so if a running VM does not see the new size of a volume.
func (s VolumeService) noteSATADisk(ctx context.Context, volume string) {
	vms, _ := s.Meta.VMs(ctx) // the caller may not be allowed to, and the resize has succeeded
	for _, vm := range vms {
		if vm.Host != "" && state.SATAOf(vm, volume) != nil {
			s.Say("VM %s must be stopped and started to see the new size of its SATA disk %s", vm.Name, volume)
		}
	}
}
