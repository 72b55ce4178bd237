package lifecycle

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"

	"github.com/cairnstore/cairn/proto/pb"
)

// metadataEvents replace metadata nodes, slow them down, and take the metadata back in time.
func metadataEvents() []*operation {
	quiet := func(g *generator) []string { return when(!g.impaired(), all()) }
	return []*operation{
		{name: "meta-backup", commands: []string{"meta backup"}, weight: 6, event: backUpMetadata,
			draw: func(g *generator) []string { return when(g.saved == nil, quiet(g)) }},
		{name: "meta-restore", commands: []string{"meta restore", "volume trust"}, weight: 5, after: "meta-backup", event: restoreMetadata,
			draw: func(g *generator) []string { return when(g.saved != nil, quiet(g)) }},
		{name: "replace-meta", args: []argument{argNumber, "replace|add-then-remove"}, commands: []string{"meta add", "meta remove", "meta token"}, weight: 2, event: replaceMeta,
			draw: func(g *generator) []string {
				return when(len(g.metas) > 1 && !g.impaired(), all(g.number(3), g.oneOf("replace", "add-then-remove")))
			}},
		{name: "slow-metadata", args: []argument{argName}, weight: 1, event: slowMetadata,
			draw: func(g *generator) []string { return when(!g.impaired() && g.chance(0.3), all(g.name("v"))) }},
	}
}

// metaBackup records the state of the cluster when its metadata was backed up.
type metaBackup struct {
	model   *model
	volumes map[string]*pb.Volume
}

func (r *round) metaFile() string { return filepath.Join(r.dir, "metadata.backup") }

func backUpMetadata(ctx context.Context, r *round, _ []string) error {
	if err := errors.Join(r.repair(ctx), os.RemoveAll(r.metaFile())); err != nil {
		return err
	}
	r.saved = &metaBackup{r.model.with(), r.volumes}
	_, err := r.insist(ctx, "meta", "backup", r.metaFile())
	return err
}

// restoreMetadata loses all metadata directories, and follows the manual. Volumes keep the contents
// that were flushed last, and the settings that their stores record. They get the others back from the backup.
func restoreMetadata(ctx context.Context, r *round, _ []string) error {
	if r.saved == nil {
		return errSkipped
	}
	if err := r.prepareRestore(ctx); err != nil {
		return err
	}
	return r.restoreSaved(ctx, func(context.Context) error {
		stop(syscall.SIGTERM, r.hosts...)
		stop(syscall.SIGTERM, r.metas...)
		return nil
	})
}

func (r *round) prepareRestore(ctx context.Context) error {
	return inOrder(ctx, r.repair, r.returnToService, r.undeleteAll, r.tellStores, r.settle)
}

// restoreSaved restores metaFile after a disaster, which must leave all daemons stopped.
func (r *round) restoreSaved(ctx context.Context, disaster func(context.Context) error) error {
	saved, latest, predictable := r.saved, r.model, r.predictable()
	running := r.qemus()
	r.machinesChanged()
	r.restored, r.late = true, nil
	if err := disaster(ctx); err != nil {
		return err
	}
	for _, d := range r.metas {
		if err := errors.Join(os.RemoveAll(d.stateDir()), r.configure(d)); err != nil {
			return err
		}
		if _, err := r.must(ctx, "meta", "restore", r.metaFile(), "--config", d.configFile()); err != nil {
			return err
		}
	}
	if err := r.start(r.daemons()...); err != nil {
		return err
	}
	if err := r.checkQuorum(ctx); err != nil {
		return err
	}
	for _, d := range r.hosts {
		if err := r.awaitHost(ctx, d); err != nil {
			return err
		}
	}
	r.model = saved.model
	r.model.backups, r.model.vmBackup, r.model.vmBackupName = latest.backups, latest.vmBackup, latest.vmBackupName
	if err := r.checkSpared(ctx, running); err != nil {
		return err
	}
	if err := inOrder(ctx, r.afterMetadataRestore, r.removeGuests); err != nil {
		return err
	}
	unpredictable := r.incompleteVolumes()
	for id, v := range r.model.volumes {
		if !predictable[id] {
			unpredictable = append(unpredictable, v.name)
		}
	}
	if err := r.discard(ctx, unpredictable...); err != nil {
		return err
	}
	if err := inOrder(ctx, r.returnToService, r.undeleteAll); err != nil {
		return err
	}
	if err := r.trustAll(ctx); err != nil {
		return err
	}
	for _, id := range sortedKeys(r.model.volumes) {
		if err := r.catchUp(ctx, id, latest.volumes[id], saved.volumes[r.model.volumes[id].name]); err != nil {
			return err
		}
	}
	if err := r.verifyAll(ctx, ""); err != nil {
		return fmt.Errorf("after the metadata was restored: %w", err)
	}
	return r.resume(ctx)
}

// tellStores attaches each volume once. The stores of early releases learn of a rollback only then.
func (r *round) tellStores(ctx context.Context) error {
	for _, id := range sortedKeys(r.model.volumes) {
		if err := r.verifyOn(ctx, id, cmp.Or(r.holder(id), r.hosts[0].name)); err != nil {
			return err
		}
	}
	return nil
}

// predictable finds the volumes of the backup whose contents the manual promises: those that
// still exist, were not shrunk, and have origins of which the same holds.
func (r *round) predictable() map[string]bool {
	byID, out := map[uint64]bool{0: true}, map[string]bool{}
	ids := sortedKeys(r.saved.model.volumes)
	then := func(id string) *pb.Volume { return r.saved.volumes[r.saved.model.volumes[id].name] }
	slices.SortFunc(ids, func(a, b string) int { return cmp.Compare(then(a).GetId(), then(b).GetId()) })
	for _, id := range ids {
		was, is := then(id), r.seen(id)
		out[id] = is != nil && was.ShrunkFrom == 0 && is.ShrunkFrom == 0 && is.Cuts == was.Cuts && byID[was.Origin.GetVolumeId()] &&
			(is.SizeBytes == was.SizeBytes || is.SizeBytes > was.SizeBytes && was.SizeBytes%chunkBytes == 0)
		byID[was.Id] = out[id]
	}
	return out
}

// trustAll opens the model's volumes after a restore. They get their latest names from the stores, and
// are then given those of the backup again.
func (r *round) trustAll(ctx context.Context) error {
	names := map[uint64]string{}
	for id, v := range r.model.volumes {
		names[r.seen(id).GetId()] = v.name
	}
	for _, command := range []func(v *pb.Volume) []string{
		func(v *pb.Volume) []string { return when(v.RestoredUnixNs > 0, all("volume", "trust", v.Name)) }, // a clone may have opened it already
		func(v *pb.Volume) []string {
			return when(v.Name != names[v.Id], all("volume", "rename", v.Name, fmt.Sprint("renamed-", v.Id)))
		},
		func(v *pb.Volume) []string {
			return when(v.Name != names[v.Id], all("volume", "rename", v.Name, names[v.Id]))
		},
	} {
		for _, id := range slices.Sorted(maps.Keys(names)) {
			reply, err := r.query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Volume{Volume: fmt.Sprint("id:", id)}})
			if err != nil {
				return err
			}
			if args := command(reply.Volumes[0]); args != nil {
				if _, err := r.insist(ctx, args...); err != nil {
					return err
				}
			}
		}
	}
	return r.observe(ctx)
}

// catchUp brings the model of a trusted volume up to date. backup is its row in the backup.
func (r *round) catchUp(ctx context.Context, id string, latest *volume, backup *pb.Volume) error {
	v := r.model.volumes[id]
	seen := r.seen(id)
	v.size, v.contents = max(v.size, int64(seen.SizeBytes)), latest.contents
	v.keys = union(v.keys, latest.keys)
	if int(seen.Replicas) == latest.replicas { // a volume without data has no record
		v.replicas = latest.replicas
	}
	if seen.Tags["note"] == latest.tag {
		v.tag = latest.tag
	}
	if seen.Tenant == latest.tenant {
		v.tenant = latest.tenant
	}
	if seen.Uncompressed == latest.uncompressed {
		v.uncompressed = latest.uncompressed
	}
	for offset, values := range v.contents {
		if offset >= v.size && !slices.Contains(values, 0) {
			return violated(data, "after the metadata was restored, %s ends at byte %d, before its data at byte %d", v.name, v.size, offset)
		}
	}
	v.contents = v.contents.upTo(v.size)
	maps.DeleteFunc(v.snapshots, func(name string, _ snapshot) bool { // those removed since may be gone
		_, kept := latest.snapshots[name]
		return !kept && snapshotsOf(seen)[name] == nil
	})
	for _, name := range sortedKeys(snapshotsOf(seen)) {
		if snapshotsOf(backup)[name] == nil { // taken since
			if err := r.removeSnapshot(ctx, "volume", v.name+"@"+name, v.name); err != nil {
				return err
			}
		}
	}
	return r.observe(ctx)
}

// checkQuorum asks each metadata node alone. All must name the same members and one leader.
func (r *round) checkQuorum(ctx context.Context) error {
	var want []string
	for _, d := range r.metas {
		want = append(want, d.name)
	}
	slices.Sort(want)
	return r.eventually(ctx, func() error {
		var leaders []string
		for _, d := range r.metas {
			out, err := r.must(ctx, "--meta", r.address(d.machine, 7100), "meta", "ls", "-o", "json")
			if err != nil {
				return err
			}
			var nodes []struct{ Name, State string }
			if err := json.Unmarshal([]byte(out), &nodes); err != nil {
				return final(fmt.Errorf("`meta ls -o json`: %w", err))
			}
			var got []string
			for _, n := range nodes {
				if n.State == "leader" {
					leaders = union(leaders, []string{n.Name})
				}
				if n.State == "leader" || n.State == "follower" {
					got = union(got, []string{n.Name})
				} else {
					got = union(got, []string{n.Name + " (" + n.State + ")"})
				}
			}
			if !slices.Equal(got, want) {
				return violated(identity, "%s is in a cluster of %v, and should be in one of %v", d.name, got, want)
			}
		}
		if len(leaders) != 1 {
			return violated(identity, "the metadata nodes name %v as their leaders", leaders)
		}
		return nil
	})
}

// replaceMeta destroys a metadata node, and adds one on a new machine.
func replaceMeta(ctx context.Context, r *round, a []string) error {
	if len(r.metas) < 3 || r.machines >= maxMachines {
		return errSkipped
	}
	if err := r.repair(ctx); err != nil {
		return err
	}
	old := r.metas[number(a[0])%len(r.metas)]
	r.machinesChanged()
	r.forget(old)
	token, err := r.insist(ctx, "meta", "token")
	if err != nil {
		return err
	}
	d := r.addMeta(r.nextMachine(), map[string]any{"cluster": old.config["cluster"], "join": true, "join_token": token})
	if err := r.start(d); err != nil {
		return err
	}
	commands := [][]string{{"meta", "add", "--api", r.address(d.machine, 7100), "--replace", old.name}}
	if a[1] != "replace" {
		commands = [][]string{commands[0][:4], {"meta", "remove", old.name}}
	}
	for _, args := range commands {
		if _, err := r.insist(ctx, args...); err != nil {
			return err
		}
	}
	if err := r.connect(); err != nil {
		return err
	}
	return inOrder(ctx, r.checkQuorum, r.resume)
}

// slowSyncUs is how long each sync of a slow metadata disk takes, as on a busy hard disk.
const slowSyncUs = 400_000

// slowMetadata makes, attaches and writes a volume while all metadata nodes have slow disks.
func slowMetadata(ctx context.Context, r *round, a []string) (err error) {
	if err := r.repair(ctx); err != nil || r.model.volumes[a[0]] != nil || len(r.inService()) == 0 {
		return cmp.Or(err, errSkipped)
	}
	args := []string{"-f", "-qq", "-o", os.DevNull, "-e", "trace=fdatasync", "-e", fmt.Sprint("inject=fdatasync:delay_enter=", slowSyncUs)}
	for _, d := range r.metas {
		args = append(args, "-p", strconv.Itoa(d.proc.Process().Pid()))
	}
	strace := exec.Command("strace", args...)
	if err := strace.Start(); err != nil {
		return fmt.Errorf("slowing a disk down needs strace: %w", err)
	}
	for _, step := range []Step{{Op: "create", Args: []string{a[0], "64M", "1", noKey}}, {Op: "attach", Args: []string{a[0], r.inService()[0]}}, {Op: "write", Args: []string{a[0], "1"}}} {
		if err == nil {
			err = r.take(ctx, step)
		}
	}
	err = errors.Join(err, strace.Process.Signal(syscall.SIGTERM))
	_ = strace.Wait() // it ends by that signal
	if err != nil {
		return fmt.Errorf("with slow metadata disks: %w", err)
	}
	if err := r.discard(ctx, a[0]); err != nil {
		return err
	}
	return r.resume(ctx)
}
