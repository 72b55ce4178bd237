// This file verifies the backups in a repository, whether it is registered or not.

package backupops

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// Verification is the JSON form of the result of verifying backups.
type Verification struct {
	_ struct{} `doc:"the result of verifying backups"`

	Backups int         `json:"backups" doc:"number of backups verified"`
	Objects int         `json:"objects" doc:"number of objects verified"`
	Bad     []BadBackup `json:"bad" doc:"the damage found"`
}

// BadBackup is a damaged or missing part of a backup.
type BadBackup struct {
	_ struct{} `doc:"damage in a backup"`

	Backup string `json:"backup" doc:"VOLUME@ID; empty for an index that has been renamed"` // "" for an index that has been renamed, or is lost with its name
	Offset uint64 `json:"offset" doc:"offset in the volume, in bytes"`
	Why    string `json:"why" doc:"the reason"`
}

// verified is the result of verifyBackups.
type verified struct {
	Verification
	Damaged []string `json:"damaged"` // the backups whose index is unreadable; the last entries of Bad
	// Lacking names the backups of VMs that lack a volume, as VM@ID. They are the first entries of Bad.
	Lacking []string `json:"lacking,omitempty"`
	// Intact names the other backups that were read.
	Intact map[string]bool `json:"intact,omitempty"`
}

// countRanges returns the number of damaged ranges, and of the backups that have them.
func (v verified) countRanges() (ranges, backups int) {
	affected := map[string]bool{}
	for i, b := range v.Bad {
		if i >= len(v.Lacking) && i < len(v.Bad)-len(v.Damaged) && b.Backup != "" {
			ranges, affected[b.Backup] = ranges+1, true
		}
	}
	return ranges, len(affected)
}

// report brings the cluster up to date with the verification of the backups that selected names.
func (v verified) report(ctx context.Context, r RepoRef, selected string) {
	s := surveyRequest{Names: slices.Clone(v.Damaged), Damaged: len(v.Bad) > 0}
	for _, name := range v.Lacking {
		s.Names = append(s.Names, manifestName(name))
	}
	r.updateCluster(ctx, s, func(name string, bad bool) bool {
		return selectsBackup(selected, name) && v.Intact[name] == bad
	})
}

// noteUnreachable has a task try to open the repository, and record why it cannot.
func (r RepoRef) noteUnreachable(ctx context.Context) {
	if r.Repo != nil {
		return
	}
	if row, err := Repositories(r.Session).get(ctx, r.Name); err == nil {
		if _, err := Repositories(r.Session).hostsUp(ctx, row); err == nil { // or else the task would wait
			r.updateCluster(ctx, surveyRequest{Damaged: true, unreachable: true}, nil)
		}
	}
}

// Verify reads the backup VOLUME@ID, the backups of VOLUME, or all backups if name is empty, and
// checks every checksum. If it finds damage, it returns both the result and an error.
func (r RepoRef) Verify(ctx context.Context, name string) (*Verification, error) {
	var v verified
	if err := r.Ask(ctx, "verify", backupQuery{Name: name}, &v); err != nil {
		if k := status.Of(err); name != "" && (k == status.NotFound || k == status.Corrupt) { // its index is missing or damaged
			v.report(ctx, r, name)
		} else if k == status.Unavailable || k == status.Permission {
			r.noteUnreachable(ctx)
		}
		return nil, err
	}
	lost, err := v.vanished(ctx, r, name) // before the report, which makes the policies replace them
	v.report(ctx, r, name)
	renamed := slices.DeleteFunc(slices.Clone(v.Bad), func(b BadBackup) bool { return b.Backup != "" })
	if len(lost) > 0 && len(renamed) == 0 {
		err = status.Errorf(status.Corrupt, "%s lacks %s, a policy's newest backup: check that the repository is mounted and complete; "+
			"if it is, make a new backup with `cairn protect run`", r.Name, lost[0].Backup)
	} else if ranges, backups := v.countRanges(); ranges > 0 {
		err = status.Errorf(status.Corrupt, "%s in %s cannot be restored; if the volume still exists, back it up again, and otherwise restore what is left with --salvage",
			units.Count(ranges, "range"), units.Count(backups, "backup"))
	} else if len(v.Damaged) > 0 && len(v.Lacking) == 0 {
		err = status.Errorf(status.Corrupt, "%s cannot be restored because of a damaged index or a missing one; the others are intact. If the repository is mounted and complete, "+
			"delete such a backup with `cairn backup rm %s %s`",
			units.Count(len(v.Damaged), "backup"), ids.ShellWord(r.String()), ids.ShellWord(v.Damaged[0]))
	} else if len(renamed) > 0 {
		err = status.New(status.Corrupt, renamed[0].Why)
	} else if len(v.Lacking) > 0 {
		err = status.Errorf(status.Corrupt, "%s cannot be restored completely because a volume is missing. Back the VM up again, and delete such a backup with `cairn vm backup rm %s %s`",
			units.Count(len(v.Lacking), "VM backup"), ids.ShellWord(r.String()), ids.ShellWord(v.Lacking[0]))
	}
	v.Bad = append(v.Bad, lost...)
	return &v.Verification, err
}

func verifyBackups(ctx context.Context, c *repoCall) (any, error) {
	q, err := c.query()
	if err != nil {
		return nil, err
	}
	l, err := c.toVerify(ctx, q)
	if err != nil {
		return nil, err
	}
	xs := slices.Concat(l.Complete, l.Documents)
	v := verified{Backups: len(xs) + len(l.Damaged), Bad: []BadBackup{}, Intact: map[string]bool{}}
	if err := v.checkParts(ctx, c.repo, xs); err != nil {
		return nil, err
	}
	bad, objects, err := Backups(c.Session).verifyIndexes(ctx, c.repo, xs)
	v.Objects = objects
	for _, b := range bad {
		v.Bad = append(v.Bad, BadBackup{Backup: b.Backup, Offset: b.Offset, Why: b.Why})
	}
	if err == nil && !ids.IsSnapshot(q.Name) {
		if err = c.repo.CheckNoneLost(ctx, q.Name); status.Of(err) == status.Corrupt {
			v.Bad, err = append(v.Bad, BadBackup{Why: err.Error()}), nil
		}
	}
	for _, d := range l.Damaged {
		v.Bad, v.Damaged = append(v.Bad, BadBackup{Backup: d.Name(), Why: d.Err.Error()}), append(v.Damaged, d.Name())
	}
	for _, x := range xs {
		v.Intact[x.Name()] = true
	}
	for _, b := range v.Bad {
		delete(v.Intact, b.Backup)
	}
	for _, x := range xs {
		if err == nil && v.Intact[x.Name()] && x.Damage != "" {
			c.Say("warning: backup %s has the right checksums, but stays marked as damaged: %s", x.Name(), x.Damage)
			delete(v.Intact, x.Name())
		}
	}
	return v, err
}

// verifyIndexes is Repo.Verify with a progress display.
func (s BackupService) verifyIndexes(ctx context.Context, repo *backup.Repo, xs []*backup.Index) (bad []backup.Bad, objects int, err error) {
	total := int64(0)
	for _, x := range xs {
		total += x.Bytes()
	}
	bar := s.Progress("verifying", total)
	bad, objects, err = repo.Verify(ctx, xs, func(n int64) {
		if bar.Add(n); n == 0 && s.TaskRun != nil {
			s.TaskRun.Heartbeat()
		}
	})
	bar.Finish(err)
	return bad, objects, err
}

// checkParts records the manifests among xs that name a backup which the repository does not have.
// A listing may overlap a backup or an expiry, so it looks again: for the parts, and then for the
// manifest, which is written last and expires first.
func (v *verified) checkParts(ctx context.Context, repo *backup.Repo, xs []*backup.Index) (err error) {
	listed := map[string]bool{}
	for _, x := range xs {
		listed[x.Name()] = true
	}
	exists := func(name string) bool {
		_, ferr := repo.Find(ctx, name)
		if kind := status.Of(ferr); kind != status.NotFound && kind != status.Corrupt {
			err = cmp.Or(err, ferr)
		}
		return status.Of(ferr) != status.NotFound
	}
	for _, x := range xs {
		missing := slices.DeleteFunc(slices.Clone(x.Parts), func(part string) bool { return listed[part] || exists(part) })
		if len(missing) > 0 && exists(x.Name()) {
			v.Bad = append(v.Bad, BadBackup{Backup: x.Name(), Why: "lacks " + strings.Join(missing, ", ")})
			v.Lacking = append(v.Lacking, ids.SnapshotName(x.VM, x.ID))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (c *repoCall) toVerify(ctx context.Context, q backupQuery) (backup.Listing, error) {
	if !ids.IsSnapshot(q.Name) {
		if l, err := c.visible(c.repo.List(ctx, q.Name)); err != nil || q.Name == "" || len(l.Complete)+len(l.Documents)+len(l.Damaged) > 0 {
			if err == nil && q.Name != "" {
				err = c.addParts(ctx, &l)
			}
			return l, err
		}
	}
	x, err := c.find(ctx, q) // for a volume without backups, the error says so
	l := backup.Listing{Complete: []*backup.Index{x}}
	if err == nil {
		err = c.addParts(ctx, &l)
	}
	return l, err
}

// addParts adds the volumes of the VM backups in l. checkParts reports those that are missing.
func (c *repoCall) addParts(ctx context.Context, l *backup.Listing) error {
	for _, manifest := range slices.Concat(l.Complete, l.Documents) {
		for _, part := range manifest.Parts {
			if x, err := c.find(ctx, backupQuery{Name: part}); err == nil {
				l.Complete = append(l.Complete, x)
			} else if volume, id, _ := strings.Cut(part, "@"); status.Of(err) == status.Corrupt {
				l.Damaged = append(l.Damaged, backup.Damaged{Volume: volume, ID: id, Err: err})
			} else if status.Of(err) != status.NotFound {
				return err
			}
		}
	}
	return nil
}
