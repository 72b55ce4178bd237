// This file implements attach and detach, which decide a volume's single writer and its epoch.

package state

import (
	"cmp"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/reason"
	"github.com/cairnstore/cairn/proto/status"
)

func (a *apply) attach(op *pb.Attach) (*pb.Result, error) {
	v, err := a.findToAttach(op)
	if err != nil {
		return nil, err
	}
	if op.Host == "" || op.Session == "" || len(op.Host) > maxTextBytes || len(op.Session) > maxTextBytes {
		return nil, status.Errorf(status.Invalid, "attaching volume %s requires a host and a session", v.Name)
	}
	if op.Again && (v.HolderHost != op.Host || v.Maintenance) {
		return nil, status.Errorf(status.Fenced, "volume %s is no longer attached on host %s", v.Name, op.Host)
	}
	if op.Recover {
		if err := mayRecover(v, op); err != nil {
			return nil, err
		}
	} else if err := a.checkAnyInSync(v); err != nil {
		return nil, err
	}
	if !op.Borrow && !op.Maintenance && !op.Recover {
		if err := a.checkMayKeep(v); err != nil {
			return nil, err
		}
	}
	abandoned := op.StandIn && v.Epoch <= op.AboveEpoch // the leader has found the holder of that epoch silent
	if abandoned && v.HolderSession != "" && !v.Maintenance && !v.Borrowed {
		if err := cmp.Or(checkTrusted(v), a.checkOpens(v, op.Host, true)); err != nil {
			return nil, err
		}
		return a.standIn(v, op)
	}
	mine := v.HolderHost == op.Host && v.HolderSession == op.Session
	gone := op.PredecessorGone && v.HolderHost == op.Host
	lent := v.Borrowed && !op.Borrow && !op.Maintenance // a command's temporary attachment yields to a regular one
	follows, err := a.follows(v, op)
	if err != nil {
		return nil, err
	}
	if v.HolderSession != "" && !v.Maintenance && !lent && !mine && !gone && !follows && !op.Takeover && !op.Recover {
		return nil, reason.Errorf(&pb.Reason{Code: pb.Reason_VOLUME_HELD, Volume: v.Name, Host: v.HolderHost},
			status.Held, "volume %s is held by host %s (session %s): detach it there, or take it over", v.Name, v.HolderHost, v.HolderSession)
	}
	if err := cmp.Or(checkTrusted(v), a.checkOpens(v, op.Host, op.Maintenance)); err != nil {
		return nil, err
	}
	if op.Maintenance && !op.Recover && !abandoned && v.HolderSession != "" && !(v.Maintenance && (mine || op.Takeover)) {
		return nil, status.Errorf(status.Held, "volume %s is held by host %s, whose gateway repairs it", v.Name, v.HolderHost)
	}
	if err := a.beginEpochOf(v, op); err != nil {
		return nil, err
	}
	succeedStandIn(v, op)
	// Moved means that some epoch since the last detach may still be alive, so only the expiry of
	// its lease can end it. A maintenance session never serves reads.
	if v.HolderSession != "" {
		v.Moved = v.Moved || !v.Maintenance && !mine && !gone && !v.Unleased
	} else if FormatOf(a.kv) < 7 {
		v.Moved = false
	}
	a.openedFor(v, op)
	v.Maintenance = op.Maintenance
	v.Borrowed = op.Borrow
	v.HolderHost, v.HolderSession, v.AttachedUnixNs = op.Host, op.Session, a.now
	a.attachedAt(v)
	a.dropKeyCheckForOlderWriter(v)
	a.recordWriter(v)
	put(a.kv, key(tVolume, v.Id), v)
	if !a.lendToPolicy(v, op) {
		a.event("volume %s attached on host %s, epoch %d", v.Name, op.Host, v.Epoch)
	}
	res := &pb.Result{Volume: Leaving(a.kv, v)}
	addMap(a.kv, res, op.MapApart)
	return res, nil
}

// beginEpochOf prepares a volume for the writer that op names.
func (a *apply) beginEpochOf(v *pb.Volume, op *pb.Attach) error {
	v.Epoch = max(v.Epoch, op.AboveEpoch)
	if err := a.nextEpoch(v); err != nil {
		return err
	}
	a.releaseIfEmpty(v)
	giveUpOpen(v)
	a.reopenKept(v, op.Host)
	a.chargeForOlderWriter(v, op.Host)
	return nil
}

// recordWriter records a volume's holder as its writer. A guest whose host was unreachable may
// resume only if no other host wrote in the meantime, because it caches parts of the disk in
// memory.
func (a *apply) recordWriter(v *pb.Volume) {
	if FormatOf(a.kv) >= 6 && !v.Maintenance && !v.Borrowed && v.WriterHost != v.HolderHost {
		v.WriterHost, v.WriterEpoch = v.HolderHost, v.Epoch
	}
}

// current returns the volume if epoch is its current one.
func (a *apply) current(id uint64, epoch uint32) (*pb.Volume, error) {
	v := VolumeByID(a.kv, id)
	if v == nil {
		return nil, status.Errorf(status.NotFound, "there is no volume with id %d", id)
	}
	if v.Epoch != epoch || v.HolderSession == "" {
		return nil, status.Errorf(status.Fenced, "epoch %d of volume %s has ended (now %d, held by host %q)", epoch, v.Name, v.Epoch, v.HolderHost)
	}
	return v, nil
}

func (a *apply) detach(op *pb.Detach) (*pb.Result, error) {
	v, err := a.current(op.VolumeId, op.Epoch)
	if err != nil {
		return nil, err
	}
	a.markMembers(v, op.Marks)
	if hasStandIn(v) {
		return a.endStandIn(v)
	}
	if !a.returnFromPolicy(v) {
		a.event("volume %s detached from host %s", v.Name, v.HolderHost)
	}
	v.Moved = false
	clearHolder(v)
	put(a.kv, key(tVolume, v.Id), v)
	return &pb.Result{Volume: v}, nil
}

func clearHolder(v *pb.Volume) {
	v.HolderHost, v.HolderSession, v.AttachedUnixNs = "", "", 0
	v.Maintenance, v.Borrowed = false, false
	v.Client, v.Unleased, v.StandIn = "", false, nil
}

// lendVolume marks an attachment as temporary, for the duration of a command, or makes it
// permanent.
func (a *apply) lendVolume(op *pb.LendVolume) (*pb.Result, error) {
	v, err := a.current(op.VolumeId, op.Epoch)
	if err != nil {
		return nil, err
	}
	switch {
	case op.WritesIntact:
		confirmWrites(v)
	case op.Unleased:
		v.Unleased = v.Client != ""
	default:
		if err := a.checkMayKeep(v); err != nil && !op.Borrowed {
			return nil, err
		}
		v.Borrowed = op.Borrowed
	}
	a.recordWriter(v)
	put(a.kv, key(tVolume, v.Id), v)
	return &pb.Result{Volume: v}, nil
}

// inUse returns the error for a change that is refused because the volume is attached.
func inUse(v *pb.Volume, why string) error {
	if v.Borrowed && v.Parting {
		return status.Errorf(status.Held, "volume %s is being copied from another tenant's volume on host %s: wait until `cairn volume show "+
			"%s` no longer lists a parent, or postpone the copy with `cairn volume detach %s`", v.Name, v.HolderHost, v.Name, v.Name)
	}
	if v.Borrowed {
		return status.Errorf(status.Held, "a command is using volume %s on host %s: wait until it finishes, or abort it with `cairn volume detach %s --force`", v.Name, v.HolderHost, v.Name)
	}
	return status.Errorf(status.Held, "volume %s is attached on host %s: detach it first%s", v.Name, v.HolderHost, why)
}

func conflict(v *pb.Volume, revision uint64) error {
	return status.Errorf(status.Conflict, "revision %d of volume %s is outdated (now %d): reload the volume and retry", revision, v.Name, v.Revision)
}
