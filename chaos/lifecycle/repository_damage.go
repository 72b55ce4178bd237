// This file damages the registered repository, and checks that every backup which is still shown as
// good after a verification restores correctly.

package lifecycle

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
)

func repositoryDamage() []*operation {
	return []*operation{{name: "damage-repository", args: []argument{"lose|corrupt", argNumber}, weight: 2, after: "task-backup", event: damageRepository,
		draw: func(g *generator) []string { return all(g.oneOf("lose", "corrupt"), g.number(1000)) }}}
}

// damageRepository leaves the damaged backups in the repository, so later ones must not build on them.
func damageRepository(ctx context.Context, r *round, a []string) error {
	files, err := filepath.Glob(filepath.Join(r.registeredDir(), "data", "*", "*"))
	if err != nil || len(files) == 0 || !r.canRunTasks() {
		return cmp.Or(err, errSkipped)
	}
	if err := inOrder(ctx, r.register, r.awaitTasks); err != nil {
		return err
	}
	if err := damageDataFile(files[number(a[1])%len(files)], a[0] == "lose"); os.IsNotExist(err) { // a sweep was running
		return errSkipped
	} else if err != nil {
		return err
	}
	res, err := r.cairn(ctx, nil, "backup", "verify", registered) // it succeeds if no backup needs the file
	if r.trace("  %v", res); err != nil {
		return err
	}
	damaged, err := r.damagedBackups(ctx)
	if err != nil {
		return err
	}
	if (res.status == 0) != (len(damaged) == 0) {
		return violated(data, "%v, and the backups that are listed as damaged are %v", res, damaged)
	}
	r.repositoryDamaged = r.repositoryDamaged || len(damaged) > 0
	isDamaged := func(b backup) bool { return b.registered && slices.Contains(damaged, b.name) }
	for _, b := range slices.AppendSeq(slices.Clone(r.model.vmBackup), maps.Values(r.model.backups)) {
		if isDamaged(b) && r.roomFor(1) {
			if err := r.salvage(ctx, b); err != nil {
				return err
			}
		}
	}
	maps.DeleteFunc(r.model.backups, func(_ string, b backup) bool { return isDamaged(b) })
	if slices.ContainsFunc(r.model.vmBackup, isDamaged) || slices.Contains(damaged, r.model.vmBackupName) {
		r.model.vmBackup = nil
	}
	return r.verifyBackups(ctx)
}

func damageDataFile(name string, lose bool) error {
	content, err := os.ReadFile(name)
	if err != nil || lose || len(content) == 0 {
		return cmp.Or(err, os.Remove(name))
	}
	content[len(content)/2]++
	return os.WriteFile(name, content, 0o600)
}

// damagedBackups names the backups of volumes and VMs that the registered repository lists as damaged.
func (r *round) damagedBackups(ctx context.Context) (names []string, err error) {
	for _, noun := range []string{"volume", "vm"} {
		out, err := r.insist(ctx, noun, "backup", "ls", registered, "-o", "json")
		if err != nil {
			return nil, err
		}
		var listed []struct{ Volume, VM, ID, Damaged string }
		if err := json.Unmarshal([]byte(out), &listed); err != nil {
			return nil, fmt.Errorf("`%s backup ls -o json`: %w", noun, err)
		}
		for _, b := range listed {
			if b.Damaged != "" {
				names = append(names, cmp.Or(b.Volume, b.VM)+"@"+b.ID)
			}
		}
	}
	return names, nil
}
