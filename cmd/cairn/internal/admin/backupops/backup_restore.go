// This file restores a backup to a new volume.

package backupops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/chunk/copier"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// RestoreBackup describes a restore. The new volume gets the settings that the backup records,
// except for those given here.
type RestoreBackup struct {
	Backup      string            `json:"backup"` // VOLUME@ID, or VOLUME for its newest backup
	Name        string            `json:"name"`   // of the new volume
	Replicas    uint32            `json:"replicas,omitempty"`
	Tenant      *string           `json:"tenant,omitempty"`         // a pointer to "" for no tenant
	Key         string            `json:"key,omitempty"`            // name of the encryption key
	Unencrypted bool              `json:"unencrypted,omitempty"`    // do not encrypt the volume, although the original was
	Tags        map[string]string `json:"tags,omitempty"`           // in addition to the original's, and set from the start
	Bare        bool              `json:"bare,omitempty"`           // without the original's tags, I/O limits, failure domain and reservation
	Rate        uint64            `json:"bytesPerSecond,omitempty"` // limit of the copy; 0 for none
	Salvage     bool              `json:"salvage,omitempty"`        // restore what is left of a damaged backup

	lost *losses // receives what Salvage skips

	// A task stores the points that Save is given in its cursor, and passes the last one as From. It
	// must name the backup by its ID. Without them, a resumed restore compares what it has written.
	From RestorePoint             `json:"-"`
	Save func(RestorePoint) error `json:"-"`
}

// RestorePoint says that a volume durably holds its backup's data below an offset.
type RestorePoint struct {
	Volume uint64      `json:"volume"`
	Offset uint64      `json:"offset"`
	Lost   []LostRange `json:"lost,omitempty"` // also of the volumes before it
}

// saveIn makes a task's restore keep its points in the cursor, which From must hold.
func (r *RestoreBackup) saveIn(ctx context.Context, run *admin.TaskRun) {
	r.lost = &losses{ranges: r.From.Lost}
	r.Save = func(at RestorePoint) error {
		at.Lost = r.lost.bounded(lostInCursor)
		return run.Commit(ctx, "copy", at)
	}
}

func (r RestoreBackup) check() error {
	if r.Unencrypted && r.Key != "" {
		return status.Errorf(status.Invalid, "a volume cannot be restored both encrypted and unencrypted: choose one")
	}
	if isMetadata(r.Backup) {
		return status.Errorf(status.Invalid, "%s is a backup of the metadata, not of a volume: use `cairn meta restore`", r.Backup)
	}
	if tenant := admin.ValueOr(r.Tenant, ""); tenant != "" {
		if err := state.CheckName("tenant", tenant); err != nil {
			return err
		}
	}
	return cmp.Or(checkBackupName(r.Backup), state.CheckName("volume", r.Name))
}

// Restore creates a volume from a backup, or resumes an interrupted restore. In a worker, the task
// owns the volume, and the backup's data stays in the repository until the task ends.
func (s BackupService) Restore(ctx context.Context, repo *backup.Repo, r RestoreBackup) error {
	if err := r.check(); err != nil {
		return err
	}
	x, err := s.findToRestore(ctx, repo, r.Backup)
	if err != nil {
		return Repositories(s.Session).outsideCause(err)
	}
	if r.Tenant == nil && r.From.Volume == 0 {
		if err := s.checkDefaultTenant(ctx, repo, x); err != nil {
			return err
		}
	}
	was := admin.ValueOr(x.Settings, backup.VolumeSettings{})
	if r.Bare {
		was = backup.VolumeSettings{Replicas: was.Replicas, Tenant: was.Tenant, Key: was.Key}
	}
	v, err := s.restoredVolume(ctx, r, was)
	if err == nil && x.Settings == nil && v.WrappedBy == "" && r.From.Volume == 0 { // a task that has begun goes on
		err = volumeops.DecryptOption{Unencrypted: r.Unencrypted}.CheckUnrecorded(x.Name(), "add --encrypt")
	}
	if err == nil && s.TaskRun == nil {
		err = s.checkSameAsInterrupted(ctx, x, v)
	}
	if err != nil {
		return err
	}
	created, err := s.restoreAsBest(ctx, repo, x, r, was, restoreChoices(v, was))
	if err == nil {
		return s.applyPartOf(ctx, r.Name, was)
	}
	if created {
		return Repositories(s.Session).outsideCause(err)
	}
	return r.explain(err, was, v)
}

// explain adds to an error of creating the volume v which setting of the original may have caused it.
func (r RestoreBackup) explain(err error, was backup.VolumeSettings, v volumeops.CreateVolume) error {
	switch kind := status.Of(err); {
	case errors.As(err, new(admin.RefusedInput)):
	case kind == status.NotFound && was.Key != "" && r.Key == "" && !r.Unencrypted:
		return fmt.Errorf("the volume was encrypted with key %s, and %w; or restore it with --encrypt=KEY or --no-encrypt", was.Key, err)
	case kind == status.NoSpace && r.Tenant == nil && was.Tenant != "" && v.Tenant == was.Tenant:
		return fmt.Errorf("%w; the volume belonged to tenant %s, which --tenant overrides", err, was.Tenant)
	}
	return err
}

// findToRestore is Find. A task also pins the backup, and finds it even if it has expired since.
func (s BackupService) findToRestore(ctx context.Context, repo *backup.Repo, name string) (*backup.Index, error) {
	if s.TaskRun == nil {
		return s.Find(ctx, repo, name)
	}
	if attemptOf(s.TaskRun).update != nil {
		return attemptOf(s.TaskRun).update.find(ctx, name)
	}
	row, err := Repositories(s.Session).get(ctx, s.TaskRun.Task().Scope.GetRepository())
	if err != nil {
		return nil, err
	}
	former, formerErr := s.FormerTenants(ctx, row.Tenant)
	id, err := s.taskID(ctx)
	if err := cmp.Or(formerErr, err); err != nil {
		return nil, err
	}
	if !ids.IsSnapshot(name) { // a later attempt could find another
		return nil, status.Errorf(status.Invalid, "a task must name the backup to restore as VOLUME@BACKUP, not as %s", name)
	}
	x, err := repo.Pin(ctx, name, id)
	if err == nil && !(repoOwner{row.Tenant, former}).has(x) {
		return nil, errNoBackup(row.Name, name)
	}
	return x, err
}

// bytesToRestore estimates how much Restore writes. After an error, which Restore will meet too, it
// returns 0.
func (s BackupService) bytesToRestore(ctx context.Context, repo *backup.Repo, name string) int64 {
	x, err := s.findToRestore(ctx, repo, name)
	if err != nil {
		return 0
	}
	total, _ := repo.DataBytes(ctx, x, 0)
	return total
}

// checkSameAsInterrupted refuses to resume a restore of x that was started with other settings.
func (s BackupService) checkSameAsInterrupted(ctx context.Context, x *backup.Index, want volumeops.CreateVolume) error {
	for try := 1; try <= volumeops.PartTries; try++ {
		v, err := s.Meta.Volume(ctx, volumeops.PartName(want.Name, try))
		if err != nil {
			break // there is none, or creating the volume reports the error
		}
		if v.Tags[volumeops.RestoredFrom] == x.Name() && (v.Tenant != want.Tenant || v.WrappedBy != want.WrappedBy || v.Replicas != cmp.Or(want.Replicas, v.Replicas)) {
			return status.Errorf(status.Exists, "volume %s is from an interrupted restore with another tenant, key or replica count: repeat that command's flags; %s", v.Name, volumeops.DiscardHint(v.Name))
		}
	}
	return nil
}

// restoreAsBest restores x to the first of the choices that the cluster accepts. created reports
// whether there was one.
func (s BackupService) restoreAsBest(ctx context.Context, repo *backup.Repo, x *backup.Index, r RestoreBackup, was backup.VolumeSettings, choices []volumeops.CreateVolume) (created bool, err error) {
	for _, choice := range choices {
		op := choice.Proto()
		op.SizeBytes, op.Tags = x.SizeBytes, map[string]string{volumeops.RestoredFrom: x.Name()}
		op.Oversize = !op.Thick
		maps.Copy(op.Tags, r.Tags)
		err = volumeops.Volumes(s.Session).FillVolume(ctx, op, func(dev *copier.Target, again bool) error {
			created = true
			v, err := s.Meta.Volume(ctx, op.Name) // by now the temporary name
			if err != nil {
				return err
			}
			if r.From.Volume != v.Id {
				r.From = RestorePoint{Volume: v.Id}
				s.warnOfDifferences(r, was, v)
				if err := volumeops.Volumes(s.Session).WarnOversize(ctx, v); err != nil {
					return err
				}
			}
			if err := s.copyBackup(ctx, repo.Limited(r.Rate), x, r, dev, again); err != nil {
				return err
			}
			if r.lost != nil && slices.ContainsFunc(r.lost.bounded(lostInResult), func(l LostRange) bool { return l.Backup == x.Name() }) {
				if err := volumeops.Volumes(s.Session).Tag(ctx, volumeops.ByID(v.Id), volumeops.SalvagedTag, x.Name()); err != nil {
					return err
				}
			}
			return s.applyTagsAndQoS(ctx, v.Id, was)
		})
		if kind := status.Of(err); created || kind != status.NoSpace && kind != status.Permission {
			break
		}
	}
	return created, err
}

// copyBackup writes x to dev. With again, it skips what an interrupted restore has written.
func (s BackupService) copyBackup(ctx context.Context, repo *backup.Repo, x *backup.Index, r RestoreBackup, dev *copier.Target, again bool) (err error) {
	total, skipped := repo.DataBytes(ctx, x, r.From.Offset)
	bar := s.Progress("restoring "+x.Name(), total)
	defer func() { bar.Finish(err) }()
	o := backup.RestoreOptions{To: volumeops.FailFastWriter{Dev: dev}, Step: s.stepOf(bar)}
	if !again {
		o.To = backup.Sparse(o.To)
	}
	if r.Salvage && r.lost != nil {
		o.Lost = r.lost.of(x)
	}
	if r.Save != nil {
		bar.Add(skipped)
		o.From, o.Reached = r.From.Offset, func(offset uint64) error {
			if err := dev.Flush(); err != nil {
				return err
			}
			return r.Save(RestorePoint{Volume: r.From.Volume, Offset: offset})
		}
	} else if again {
		// dev detects only the loss of its own writes, so those of the interrupted restore must be
		// durable before they are trusted. Any that are lost before this flush read back wrong.
		if err := dev.Flush(); err != nil {
			return err
		}
		o.There = mappedTarget{dev}
	}
	if err = repo.RestoreWith(ctx, x, o); r.lost != nil {
		return adviseSalvage(err)
	}
	return err
}

var errSalvageAgain = status.Errorf(status.Invalid, "--if-not-exists cannot be combined with --salvage, whose result may be incomplete")

// compareRestored compares a volume with the options of a restore.
func compareRestored(d *admin.Differences, v *pb.Volume, r RestoreBackup, sizeBytes uint64) {
	volumeops.CompareSettings(d, "", v, &pb.CreateVolume{SizeBytes: sizeBytes, Replicas: r.Replicas, WrappedBy: r.Key, Tags: r.Tags})
	d.Given("tenant", v.Tenant, r.Tenant)
	if r.Unencrypted {
		d.Compare("encryption key", v.WrappedBy, "")
	}
}

func (r RepoRef) ensureRestored(ctx context.Context, req RestoreBackup, restore func() error) error {
	if req.Salvage {
		return errSalvageAgain
	}
	what := "volume " + req.Name
	return admin.EnsureDone(r.Session, what, func() error {
		v, err := volumeops.Volumes(r.Session).Complete(ctx, req.Name)
		if err != nil {
			return err
		}
		b, err := r.choose(ctx, req.Backup)
		if err != nil {
			return err
		}
		var d admin.Differences
		compareRestored(&d, v, req, b.SizeBytes)
		return cmp.Or(d.Err(what), checkRestored(what, b.Name(), v))
	}, restore)
}

// checkRestored requires one of the volumes to be a complete restore of the backup VOLUME@ID.
func checkRestored(what, backup string, volumes ...*pb.Volume) error {
	why := "was not restored from " + backup
	original, _ := ids.ParseName(backup)
	for _, v := range volumes {
		switch from := v.Tags[volumeops.RestoredFrom]; {
		case from == backup && v.Tags[volumeops.SalvagedTag] == backup:
			why = "was salvaged from " + backup + " with losses"
		case from == backup:
			return nil
		case strings.HasPrefix(from, original+"@"):
			why = fmt.Sprintf("was restored from %s, not from %s", from, backup)
		}
	}
	return volumeops.OtherSource(what, why)
}
