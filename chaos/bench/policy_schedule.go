// This file follows the runs of the benchmark's policy, and checks them against its schedule.

package bench

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/policy"
	"github.com/cairnstore/cairn/proto/pb"
)

// policyPatience is how long after a check has begun a run without its recovery point counts as missed.
const policyPatience = time.Minute

// policyCounts sums up a policy's volumes.
type policyCounts struct {
	runs, missed           uint64
	failed, pending, going int // volumes whose last run failed, that had none yet, and whose run is under way
}

func (b *policyBench) counts(ctx context.Context) (n policyCounts, err error) {
	var all []struct {
		Subjects []struct {
			Runs, MissedRuns, Task uint64
			LastRun                *struct{ Failed bool }
		}
	}
	if err := b.guest.Query(ctx, &all, "protect", "ls"); err != nil {
		return n, err
	}
	if len(all) != 1 || len(all[0].Subjects) != b.cfg.Volumes {
		return n, fmt.Errorf("`cairn protect ls` does not show one policy with %d volumes", b.cfg.Volumes)
	}
	for _, s := range all[0].Subjects {
		n.runs, n.missed = n.runs+s.Runs, n.missed+s.MissedRuns
		if s.LastRun == nil {
			n.pending++
		} else if s.LastRun.Failed {
			n.failed++
		}
		if s.Task != 0 {
			n.going++
		}
	}
	return n, nil
}

func (b *policyBench) await(ctx context.Context, what string, ok func(policyCounts) bool) error {
	return cluster.Poll(ctx, time.Second, time.Hour, what, func() (bool, error) {
		n, err := b.counts(ctx)
		return ok(n), err
	})
}

// pause checks the runs first, because resuming would make up for any that were left out.
func (b *policyBench) pause(ctx context.Context) error {
	if err := b.checkRuns(ctx); err != nil {
		return err
	}
	if _, err := b.guest.Cairn(ctx, "protect", "pause", policyName); err != nil {
		return err
	}
	return b.await(ctx, "the end of all runs", func(n policyCounts) bool { return n.going == 0 })
}

// resume waits for the runs that the pause has held back, so that the next measurement has the usual rate.
func (b *policyBench) resume(ctx context.Context) error {
	b.resumed = time.Now()
	if _, err := b.guest.Cairn(ctx, "protect", "resume", policyName); err != nil {
		return err
	}
	return b.checkRuns(ctx)
}

// protectedVolume is a row of `cairn protect ls --volumes -o json`.
type protectedVolume struct {
	ID               uint64
	Snapshot, Backup struct{ Created time.Time } // in whole seconds
}

// checkRuns waits until each volume has a recovery point from its latest scheduled time or later, and
// counts those that get none. The cluster itself counts only a run that was left out before another.
func (b *policyBench) checkRuns(ctx context.Context) error {
	p, now := &pb.ProtectionPolicy{Name: policyName, EverySeconds: int64(b.cfg.Every.Seconds())}, time.Now()
	for {
		var volumes []protectedVolume
		if err := b.guest.Query(ctx, &volumes, "protect", "ls", "--volumes"); err != nil {
			return err
		}
		waiting := false
		for _, v := range volumes {
			due := time.Unix(0, policy.ScheduledAt(p, &pb.PolicySubject{VolumeId: v.ID}, now.UnixNano()))
			if due.Before(b.began) || !due.After(b.checked[v.ID]) {
				continue
			}
			switch second := due.Truncate(time.Second); {
			case !v.Snapshot.Created.Before(second) && (!b.cfg.Backups || !v.Backup.Created.Before(second)):
				from := slices.MaxFunc([]time.Time{due, b.resumed}, time.Time.Compare)
				b.r.DelaySeconds = max(b.r.DelaySeconds, v.Snapshot.Created.Sub(from).Seconds())
			case time.Since(now) < policyPatience:
				waiting = true
				continue
			default:
				b.r.Missed++
			}
			b.r.Scheduled++
			b.checked[v.ID] = due
		}
		if !waiting {
			b.r.WindowSeconds = now.Sub(b.began).Seconds()
			return nil
		}
		if err := linux.Sleep(ctx, time.Second/2); err != nil {
			return err
		}
	}
}

func (b *policyBench) sumUp(ctx context.Context) error {
	if err := b.pause(ctx); err != nil {
		return err
	}
	n, err := b.counts(ctx)
	b.r.Missed, b.r.Failed = max(b.r.Missed, n.missed), n.failed // both may have counted the same run
	return err
}
