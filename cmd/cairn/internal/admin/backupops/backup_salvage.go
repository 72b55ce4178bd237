// This file collects and reports the ranges that a restore or an export with --salvage has skipped.

package backupops

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// LostRange is a range of a backup that could not be restored.
type LostRange struct {
	Backup string `json:"backup"`
	Offset uint64 `json:"offset"`
	Length uint64 `json:"length"`
	Partly bool   `json:"partly,omitempty"` // it stands for several ranges, with intact data between them
}

// The most ranges that fit into a task's cursor, and into its result.
const (
	lostInCursor = 16
	lostInResult = 250
)

type losses struct {
	mu     sync.Mutex
	ranges []LostRange // sorted, and apart from each other
}

// of returns the value of backup.RestoreOptions.Lost.
func (l *losses) of(x *backup.Index) func(off, n uint64) {
	return func(off, n uint64) { l.add(LostRange{Backup: x.Name(), Offset: off, Length: n}) }
}

func (r LostRange) end() uint64 { return r.Offset + r.Length }

func (r LostRange) join(next LostRange) LostRange {
	return LostRange{r.Backup, r.Offset, max(r.end(), next.end()) - r.Offset, r.Partly || next.Partly || r.end() < next.Offset}
}

// add accepts a range again, because a task repeats work after its cursor.
func (l *losses) add(r LostRange) {
	l.mu.Lock()
	defer l.mu.Unlock()
	at, _ := slices.BinarySearchFunc(l.ranges, r, func(a, b LostRange) int {
		return cmp.Or(cmp.Compare(a.Backup, b.Backup), cmp.Compare(a.Offset, b.Offset))
	})
	l.ranges = slices.Insert(l.ranges, at, r)
	for i := max(0, at-1); i <= at && i+1 < len(l.ranges); {
		if a, b := l.ranges[i], l.ranges[i+1]; a.Backup == b.Backup && a.end() >= b.Offset {
			l.ranges = slices.Replace(l.ranges, i, i+2, a.join(b))
		} else {
			i++
		}
	}
}

// bounded returns the ranges, with the nearest ones joined if they are too many.
func (l *losses) bounded(most int) []LostRange {
	l.mu.Lock()
	defer l.mu.Unlock()
	out := slices.Clone(l.ranges)
	for gap := uint64(ids.BlockSize); len(out) > most && gap != 0; gap *= 2 {
		joined := out[:1]
		for _, r := range out[1:] {
			if last := &joined[len(joined)-1]; last.Backup == r.Backup && r.Offset-last.end() <= gap {
				*last = last.join(r)
			} else {
				joined = append(joined, r)
			}
		}
		out = joined
	}
	return out
}

// report lists the ranges, and returns an error if there are any.
func (l *losses) report(say func(string, ...any), target string) error {
	total, about := uint64(0), ""
	for _, r := range l.ranges {
		how := "lost"
		if total += r.Length; r.Partly {
			how, about = "partly lost", "up to "
		}
		say("%s: %d bytes at offset %d of %s", how, r.Length, r.Offset, r.Backup)
	}
	if len(l.ranges) == 0 {
		return nil
	}
	return status.Errorf(status.Corrupt, "%s was written, but has zeros in place of %s%s in %s: check its file systems before you use it",
		target, about, ids.FormatSize(total), units.Count(len(l.ranges), "lost range"))
}

func adviseSalvage(err error) error {
	if status.Of(err) != status.Corrupt {
		return err
	}
	return fmt.Errorf("%w; choose another backup, or add --salvage to get all that is left of this one", err)
}

// restored is the result of a task that restores a volume or a VM.
type restored struct {
	Volume string      `json:"volume,omitempty"`
	VM     string      `json:"vm,omitempty"`
	Backup string      `json:"backup"`
	Lost   []LostRange `json:"lost,omitempty"`
}

// followRestore is TaskService.Follow that fails if the task has skipped anything.
func (s BackupService) followRestore(ctx context.Context, t *pb.Task, target string) error {
	var result restored
	if err := admin.Tasks(s.Session).Follow(ctx, t, &result); err != nil {
		return err
	}
	return (&losses{ranges: result.Lost}).report(s.Say, target)
}
