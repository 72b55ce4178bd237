// This file records a drill's verdict in the repository, from where the cluster and all others learn it.

package backupops

import (
	"context"
	"fmt"
	"slices"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/proto/status"
)

// traceDamage records why a drill has failed, if the backup is the cause. Its error keeps the kind of
// cause, so that the policy gives the backup up in any case.
func (d *drill) traceDamage(ctx context.Context, cause error) error {
	if status.Of(cause) != status.Corrupt || len(d.parts) != len(d.args.Volumes) || d.at.Part >= len(d.parts) {
		return cause
	}
	if err := d.recordVerdict(ctx, status.Plain(cause)); err != nil {
		return fmt.Errorf("%w; run `cairn backup verify %s`, because the drill could not record this there: %s", cause, d.args.Repository, status.Plain(err))
	}
	return cause
}

// recordVerdict verifies the drilled backup, which marks all backups that share a damaged object. If
// all checksums are right, then the part that was being compared is wrong, and so is all that builds on it.
func (d *drill) recordVerdict(ctx context.Context, why string) error {
	var drilled []*backup.Index
	for _, p := range d.parts {
		drilled = append(drilled, p.Index)
	}
	part := drilled[d.at.Part]
	bad, _, err := d.repo.Verify(ctx, drilled, func(int64) { d.Heartbeat() })
	if err != nil || slices.ContainsFunc(bad, func(b backup.Bad) bool { return b.Backup != "" }) {
		return err
	}
	c, wrong := newCatalog(d.repo, d.Heartbeat), map[string]bool{}
	for _, x := range c.complete(ctx, part.Volume) {
		if wrong[x.ID] = x.ID == part.ID || wrong[x.Base]; wrong[x.ID] {
			if err := d.repo.MarkDamaged(ctx, x, why); err != nil {
				return err
			}
		}
	}
	return c.err
}
