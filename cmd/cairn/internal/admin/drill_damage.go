// This file finds the older recovery points that share the damage that a drill has met.

package admin

import (
	"context"
	"errors"
	"fmt"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/meta/policy"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// traceDamage marks the older backups that need an object for which the restore has failed. Its error
// keeps the kind of cause, so that the drilled backup is given up in any case.
func (d *drill) traceDamage(ctx context.Context, cause error) error {
	if status.Of(cause) != status.Corrupt || errors.As(cause, new(differenceAt)) { // then no object is damaged
		return cause
	}
	if err := d.markOlder(ctx); err != nil {
		return fmt.Errorf("%w; check the older backups with `cairn backup verify %s`, because the drill could not: %s", cause, d.args.Repository, status.Plain(err))
	}
	return cause
}

func (d *drill) markOlder(ctx context.Context) error {
	record, err := d.reportDamaged(ctx)
	if err != nil {
		return err
	}
	var drilled []*backup.Index
	for _, p := range d.parts {
		drilled = append(drilled, p.Index)
	}
	damage, err := d.repo.FindDamage(ctx, drilled, func(int64) { d.heartbeat() })
	if err != nil {
		return err
	}
	for _, point := range record.GetBackups().GetPoints() {
		if point.Sequence >= record.Drilled || !policy.Good(point) {
			continue
		}
		name := ids.SnapshotName(point.StoredAs, point.Name)
		affected, err := d.pointAffected(ctx, damage, name)
		if affected {
			d.Say("backup %s is damaged too, and no longer counts as a recovery point", name)
			_, err = d.reportDamaged(ctx, point.Sequence)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// pointAffected reports whether the backup of a volume, or that of any disk of a VM, has the damage.
func (d *drill) pointAffected(ctx context.Context, damage *backup.Damage, name string) (bool, error) {
	names := []string{name}
	if d.args.VM != "" {
		names[0] = manifestName(name)
	}
	for i := 0; i < len(names); i++ {
		x, err := d.repo.Find(ctx, names[i])
		if k := status.Of(err); k == status.Corrupt || k == status.NotFound && backup.Outside(err) == "" {
			return true, nil
		} else if err != nil {
			return false, err
		}
		if affected, err := damage.Affects(ctx, x, d.heartbeat); affected || err != nil {
			return affected, err
		}
		if i == 0 {
			names = append(names, x.Parts...)
		}
	}
	return false, nil
}

// reportDamaged marks backups as bad, and returns the subject's record.
func (d *drill) reportDamaged(ctx context.Context, sequences ...uint64) (*pb.Protection, error) {
	res, err := d.Meta.Do(ctx, &pb.Command{Op: &pb.Command_ReportRun{ReportRun: &pb.ReportRun{DamagedBackups: sequences}}})
	return res.GetProtection(), err
}
