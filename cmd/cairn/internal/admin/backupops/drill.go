// This file runs a restore drill: it compares a policy's backup with the snapshots that were backed up.
// Only a drill that boots a VM restores it to scratch volumes first.

package backupops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/internal/linux"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/policy"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// drillBootWait is how long a restored guest has to start its agent.
const drillBootWait = 5 * time.Minute

// drillCursor is the cursor of the steps "restore", "compare" and "boot".
type drillCursor struct {
	Restored RestorePoint `json:"restored,omitzero"`
	Part     int          `json:"part,omitempty"`   // the backups before this one equal their snapshots
	Offset   int64        `json:"offset,omitempty"` // and so does this one, below this offset
}

// drillResult is the result of a drill that has passed.
type drillResult struct {
	Backups []string `json:"backups"`
	Booted  bool     `json:"booted"`
}

var _ admin.ScratchResult = drillResult{}

// DiscardsOwned implements admin.ScratchResult.
func (drillResult) DiscardsOwned() {}

// drill is one attempt of a drill. Only errors that prove the backup wrong have the kind
// status.Corrupt, because the policy then gives up that backup.
type drill struct {
	*admin.TaskRun
	args    policy.Drill
	at      drillCursor
	repo    *backup.Repo
	scratch string // the name of the restored VM
	parts   []drillPart
}

// drillPart is the backup of one volume.
type drillPart struct {
	*backup.Index
	source *pb.Volume
	seed   bool
}

func runDrill(ctx context.Context, run *admin.TaskRun) (_ any, err error) {
	d := &drill{TaskRun: run, scratch: fmt.Sprint("drill-", run.ID())}
	if tenant := run.Task().Tenant; tenant != "" {
		d.scratch = tenant + "." + d.scratch
	}
	if err := cmp.Or(run.Arguments(&d.args), run.Cursor(&d.at)); err != nil {
		return nil, err
	}
	if d.repo, err = Repositories(run.Session).Open(ctx, d.args.Repository); err != nil {
		return nil, notMismatch(err)
	}
	for _, step := range []func(context.Context) error{d.findParts, d.restore, d.compare, d.boot} {
		if err := step(ctx); err != nil {
			return nil, d.traceDamage(ctx, err)
		}
	}
	if id, err := Backups(run.Session).taskID(ctx); err == nil {
		_ = d.repo.Unpin(ctx, id) // otherwise a sweep removes the pins
	}
	result := drillResult{Booted: d.args.Boot}
	for _, p := range d.parts {
		result.Backups = append(result.Backups, p.Name())
	}
	return result, nil
}

// notMismatch keeps damage outside the backup from counting against it.
func notMismatch(err error) error {
	if status.Of(err) == status.Corrupt {
		return status.Errorf(status.IO, "%s", status.Plain(err))
	}
	return err
}

// find pins a backup. The policy has recorded it as complete, so one that is missing is a mismatch.
func (d *drill) find(ctx context.Context, name string) (*backup.Index, error) {
	x, err := Backups(d.TaskRun.Session).findToRestore(ctx, d.repo, name)
	if status.Of(err) == status.NotFound && backup.Outside(err) == "" {
		return nil, status.Errorf(status.Corrupt, "backup %s is missing from repository %s", name, d.args.Repository)
	}
	return x, Repositories(d.TaskRun.Session).outsideCause(err)
}

// findParts finds the backups of the volumes, and holds their snapshots until the task ends.
func (d *drill) findParts(ctx context.Context) error {
	disks, seed := []manifestDisk{{Name: d.args.Volume, Backup: ids.SnapshotName(d.args.Volume, d.args.Point)}}, ""
	if d.args.VM != "" {
		name := ids.SnapshotName(d.args.VM, d.args.Point)
		x, err := d.find(ctx, manifestName(name))
		if err != nil {
			return err
		}
		content, err := d.repo.ReadDocument(ctx, x)
		if err != nil {
			return Repositories(d.TaskRun.Session).outsideCause(err)
		}
		m, vm, err := parseManifest(name, content)
		if err != nil {
			return err
		}
		disks, seed = slices.DeleteFunc(m.Disks, manifestDisk.leftOut), state.VolumeWithRole(vm, state.RoleSeed)
	}
	for _, disk := range disks {
		x, err := d.find(ctx, disk.Backup)
		if err != nil {
			return err
		}
		if len(disks) != len(d.args.Volumes) || !slices.Contains(d.args.Volumes, x.VolumeID) {
			return status.Errorf(status.Corrupt, "backup %s does not hold the volumes that policy %s backed up", d.args.Point, d.args.Policy)
		}
		v, err := d.Meta.Volume(ctx, volumeops.ByID(x.VolumeID))
		if err == nil {
			err = volumeops.Snapshots(d.TaskRun.Session).Hold(ctx, volumeops.SnapshotHold{Volume: volumeops.ByID(v.Id), Snapshot: d.args.Point, Hold: d.Owner()})
		}
		if err != nil {
			return fmt.Errorf("backup %s cannot be compared with its snapshot: %w", x.Name(), err)
		}
		d.parts = append(d.parts, drillPart{x, v, disk.Name == seed})
	}
	return nil
}

// restore creates the scratch volumes with one replica each, and a VM without NICs.
func (d *drill) restore(ctx context.Context) error {
	if step := d.Step(); !d.args.Boot || step != "" && step != "restore" {
		return nil
	}
	r := RestoreBackup{Backup: ids.SnapshotName(d.args.VM, d.args.Point), Name: d.scratch, Replicas: 1, Bare: true, From: d.at.Restored,
		Save: func(at RestorePoint) error { return d.Commit(ctx, "restore", drillCursor{Restored: at}) }}
	if d.Task().Tenant == "" { // the cluster's drills do not use up a tenant's quota
		r.Tenant = new(string)
		for _, p := range d.parts { // the key of that time may have been retired since
			r.Key = cmp.Or(r.Key, p.source.WrappedBy)
		}
	}
	if _, err := VMBackups(d.TaskRun.Session).Restore(ctx, d.repo, RestoreVM{RestoreBackup: r, NoNICs: true}); err != nil {
		return err
	}
	d.at = drillCursor{}
	return d.Commit(ctx, "compare", d.at)
}

// compare compares each backup, or the volume restored from it, with its snapshot.
func (d *drill) compare(ctx context.Context) error {
	for i := range d.InParts(len(d.parts), func(i int) int64 { return int64(d.parts[i].SizeBytes) }) {
		if i < d.at.Part {
			continue
		}
		p := d.parts[i]
		var differs error
		err := d.withRestored(ctx, p, func(restored volumeops.Reader) error {
			return volumeops.Volumes(d.TaskRun.Session).WithDevice(ctx, ids.SnapshotName(p.source.Name, d.args.Point), func(source volumeops.Reader) (err error) {
				bar := d.Progress("comparing "+p.Name(), int64(source.Size()))
				differs, err = volumeops.CompareDevices(ctx, restored, source, d.at.Offset, bar, func(offset int64) error {
					return d.Commit(ctx, "compare", drillCursor{Part: d.at.Part, Offset: offset})
				})
				bar.Finish(cmp.Or(differs, err))
				return err
			})
		})
		if differs != nil {
			return status.Errorf(status.Corrupt, "backup %s differs from its snapshot: %w", p.Name(), differs)
		}
		if damage, ok := errors.AsType[damagedBackup](err); ok {
			return damage
		}
		if err != nil {
			return notMismatch(Repositories(d.TaskRun.Session).outsideCause(err))
		}
		d.at = drillCursor{Part: d.at.Part + 1}
		if err := d.Commit(ctx, "compare", d.at); err != nil {
			return err
		}
	}
	return nil
}

// withRestored opens the restored volume of a part, or else its backup. A restore may rewrite a
// cloud-init seed, so that is always read from the repository.
func (d *drill) withRestored(ctx context.Context, p drillPart, f func(volumeops.Reader) error) error {
	if p.seed || !d.args.Boot {
		return f(drilledBackup{d.repo.NewReader(ctx, p.Index), p.Index})
	}
	t, err := admin.Tasks(d.TaskRun.Session).Get(ctx, d.ID())
	if err != nil {
		return err
	}
	for _, id := range t.OwnedVolumes {
		v, err := d.Meta.Volume(ctx, volumeops.ByID(id))
		if err != nil && status.Of(err) != status.NotFound {
			return err
		}
		if v.GetTags()[volumeops.RestoredFrom] == p.Name() {
			return volumeops.Volumes(d.TaskRun.Session).WithDevice(ctx, v.Name, f)
		}
	}
	return status.Errorf(status.NotFound, "the volume to which backup %s was restored has been removed: run the drill again", p.Name())
}

// boot starts the restored VM, and waits until its guest agent answers.
func (d *drill) boot(ctx context.Context) error {
	if !d.args.Boot {
		return nil
	}
	if err := d.Commit(ctx, "boot", d.at); err != nil {
		return err
	}
	began := time.Now()
	if err := vmops.VMs(d.TaskRun.Session).Start(ctx, vmops.StartVM{VM: d.scratch, NoWait: true}); err != nil {
		return notMismatch(fmt.Errorf("the backup equals its snapshots, but the restored VM does not start: %w", err))
	}
	for {
		err := d.pingGuest(ctx)
		switch {
		case err == nil:
			d.Say("the guest agent of the restored VM answered after %.0f s", time.Since(began).Seconds())
			return notMismatch(vmops.VMs(d.TaskRun.Session).StopWithin(ctx, d.scratch, true, 0))
		case time.Since(began) > drillBootWait:
			return admin.GiveUp(status.Errorf(status.Timeout, "the backup equals its snapshots, but the guest agent of the restored VM did not answer within %v (%s): "+
				"check that the guest starts qemu-guest-agent without a network, or turn off --boot", drillBootWait, status.Plain(err)))
		}
		if err := linux.Sleep(ctx, time.Second); err != nil {
			return err
		}
	}
}

func (d *drill) pingGuest(ctx context.Context) error {
	vm, err := vmops.VMs(d.TaskRun.Session).Get(ctx, d.scratch)
	if err != nil {
		return err
	}
	if vm.Host == "" {
		return vmops.Stopped(vm.Name)
	}
	_, err = metaclient.OnHost(ctx, d.Meta, vm.Host, pb.HostControlClient.ExecVM, &pb.ExecVMRequest{Vm: vm.Name, Ping: true, TimeoutMs: admin.ShortWait.Milliseconds()})
	return err
}
