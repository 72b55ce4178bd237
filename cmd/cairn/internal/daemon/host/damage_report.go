package host

import (
	"context"
	"fmt"
	"time"

	"github.com/cairnstore/cairn/chunk/mount"
	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/retry"
	"github.com/cairnstore/cairn/proto/pb"
)

// This file reports store failures, lost staging areas, and the damage that scrubs find.

// scrubNews tracks which scrub results of a store have been reported.
type scrubNews struct {
	pass  uint64 // the scrub pass that was reported, as the number of passes completed before it
	told  uint64 // the number of bad blocks that was reported
	ended bool   // the store's failure was reported
	stage bool   // the loss of its staging area was reported
}

// stageNews returns a message, once, if the store was opened without the staging area that it needed.
func (n *scrubNews) stageNews(lost bool) string {
	if !lost || n.stage {
		return ""
	}
	n.stage = true
	return "it has lost its staging area in a crash, and with it any writes that were not flushed: keep the files " + mount.StageDir + "/cairn-stage-* across restarts"
}

// stageLost reports whether a store was opened without the staging area that it needed.
func (h *Host) stageLost() bool {
	for _, s := range h.stores {
		if s.StageLost() {
			return true
		}
	}
	return false
}

// news returns a message if the store has failed or a scrub has found bad blocks, and "" if there
// is nothing new. A scrub can take days, so it is reported at its first finding, and again at its
// end if it found more.
func (n *scrubNews) news(stopped string, sc store.Scrub) string {
	if stopped != "" {
		if n.ended {
			return ""
		}
		n.ended = true
		return "it has failed, and its volumes continue on their other replicas: " + stopped
	}
	pass := sc.Passes
	if !sc.Running {
		pass--
	}
	if pass != n.pass {
		n.pass, n.told = pass, 0
	}
	if sc.BadBlocks == n.told || sc.Running && n.told > 0 {
		return ""
	}
	n.told = sc.BadBlocks
	so := ""
	if sc.Running {
		so = " so far"
	}
	return fmt.Sprintf("a scrub has found %s%s: they are repaired from other replicas", units.Count(int(sc.BadBlocks), "damaged block"), so)
}

// checksumErrors does not fall when the store's index is rebuilt, so that monitoring sees each rebuild.
func (s *hostStore) checksumErrors() uint64 { return s.earlierSums + s.ChecksumErrors() }

// stopped returns why a store has failed, or "" if it has not.
func stopped(s *hostStore) string {
	if u := s.Usage(); u.Failed {
		return u.State
	}
	return ""
}

// noteDamage caches the volumes that have unreadable blocks. Heartbeats use the cache, because
// querying the store may block on the disk.
func (s *hostStore) noteDamage() {
	var volumes []uint64
	for _, b := range badCounts(s) {
		volumes = append(volumes, b.VolumeId)
	}
	s.damaged.Store(&volumes)
}

// reportDamage writes scrub findings and store failures to the log and to the cluster's event log,
// until ctx ends.
func (h *Host) reportDamage(ctx context.Context) {
	for linux.Sleep(ctx, time.Second); ctx.Err() == nil; linux.Sleep(ctx, linux.UntilNext(time.Second)) {
		for _, s := range h.stores {
			s.noteDamage()
			if n := s.ChecksumErrors(); n > s.toldSums {
				h.log.Warn("checksum errors in a store", "store", s.ID().Short(), "blocks", n-s.toldSums)
				h.retries.Remember(retry.Work{Kind: noteChecksums, Name: s.ID().Short()}, fmt.Errorf("%d since the host started", s.checksumErrors()))
				s.toldSums = n
			}
			next := s.told
			what := next.stageNews(s.StageLost())
			if what == "" {
				what = next.news(stopped(s), s.ScrubStatus())
			}
			if what == "" {
				continue
			}
			what = fmt.Sprintf("store %s of host %s: %s", s.ID().Short(), h.cfg.Name, what)
			h.log.Warn(what)
			if _, err := h.meta.Do(ctx, &pb.Command{Op: &pb.Command_Note{Note: &pb.Note{What: what}}}); err != nil {
				h.log.Warn("cannot write to the event log; will retry", "err", err)
				continue // retry in the next iteration
			}
			s.told = next
		}
	}
}
