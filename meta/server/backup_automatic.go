// This file keeps recent backups of a node's own state in Config.BackupDir. Every node does so for
// itself, so the state reaches no machine or user that does not have it already.

package server

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	backupEvery   = time.Hour
	backupsRecent = 3       // the newest ones are kept
	backupsKept   = 6       // with the last one of each earlier day
	backupReserve = 1 << 30 // the free space that backups leave to the system and the node
	backupTicks   = 4       // watchdog intervals between checks
	backupRest    = 20      // a check is followed by a pause this many times as long, up to a minute

	backupName       = "20060102-150405.meta" // in UTC
	unfinishedBackup = "unfinished"
	lostBackup       = ".lost-history" // follows the name of a backup that is never deleted
)

// backupReport is what a node's status says about its automatic backups.
type backupReport struct {
	newestUnixNs int64
	problem      string
}

func (s *Server) keepBackups() {
	var last backupReport
	for pause := time.Duration(0); s.cfg.BackupDir != "" && linux.Sleep(s.ctx, pause) == nil; {
		began := linux.SinceBoot()
		report := s.renewBackups(s.cfg.clock())
		if report.problem != "" && report.problem != last.problem && s.ctx.Err() == nil {
			s.log.Warn("cannot make the automatic metadata backup", "err", report.problem)
		}
		s.backupReport.Store(&report)
		last, pause = report, max(backupTicks*s.cfg.tick, min(backupRest*(linux.SinceBoot()-began), time.Minute))
	}
}

// renewBackups makes a backup if one is due, and deletes the surplus.
func (s *Server) renewBackups(now time.Time) (r backupReport) {
	made := false
	have, err := listBackups(s.cfg.BackupDir, now)
	if err == nil && (len(have) == 0 || now.Sub(have[0]).Abs() >= backupEvery) && s.worthBackingUp() {
		if have, err = s.setAsideLostHistory(have); err == nil {
			err = s.saveBackup(now)
		}
		if err == nil {
			have, made = slices.Insert(have, 0, now.UTC()), true
		}
	}
	keep := backupsKept
	if s.cfg.Tiebreaker || errors.Is(err, status.NoSpace) || errors.Is(s.roomForBackups(), status.NoSpace) {
		keep = 1
	}
	surplus := surplusBackups(have, keep)
	if !made { // the clock may be wrong, so the latest name may be the newest backup after all
		surplus = slices.DeleteFunc(surplus, func(t time.Time) bool { return keep > 1 || !slices.ContainsFunc(have, t.Before) })
	}
	for _, t := range surplus {
		err = errors.Join(err, os.Remove(filepath.Join(s.cfg.BackupDir, t.Format(backupName))))
	}
	if len(have) > 0 {
		r.newestUnixNs = have[0].UnixNano()
	}
	if err != nil {
		r.problem = err.Error()
	}
	return r
}

// setAsideLostHistory renames the newest backup if it may be from before a restore or a revert, and returns the others.
// It may be the only copy of the VMs and settings that the state has lost.
func (s *Server) setAsideLostHistory(have []time.Time) ([]time.Time, error) {
	if len(have) == 0 {
		return have, nil
	}
	file := filepath.Join(s.cfg.BackupDir, have[0].Format(backupName))
	start, unreadable := linux.ReadStart(file, 1<<17)
	h, err := readHeader(bytes.NewReader(start))
	if err != nil && unreadable == nil {
		return have, nil // it cannot be restored
	}
	lost := h.RestoredUnixNs != s.lineage.Load().proto().GetStartedUnixNs()
	err = s.fsm.read(func(kv state.KV) {
		lost = lost || state.MomentLost(state.ErasOf(kv), &pb.Moment{Era: h.Era, ClockNs: h.EraClockNs}) || unreadable != nil && state.EverRestored(kv)
	})
	if err != nil || !lost {
		return have, err
	}
	if err := linux.Rename(file, file+lostBackup); err != nil {
		return have, err
	}
	s.log.Warn("keeping the last automatic backup from before the metadata went back in time: delete it when you no longer need it", "file", file+lostBackup)
	return have[1:], nil
}

// worthBackingUp reports whether the state is current and has an open volume. During a disaster, and
// in a cluster that was just restored or created, new backups would only displace those that are needed.
func (s *Server) worthBackingUp() (worth bool) {
	if r := s.raft.Load(); s.leaderAPI() == "" || r.CommitIndex() == 0 || r.AppliedIndex() < r.CommitIndex() || s.fsm.diverged.Load() {
		return false
	}
	err := s.fsm.read(func(kv state.KV) {
		worth = slices.ContainsFunc(state.Volumes(kv), func(v *pb.Volume) bool { return v.RestoredUnixNs == 0 })
	})
	if !worth || err != nil {
		return false
	}
	if s.leads() { // until its term is ready, it may still be applying its log
		t := s.lastTerm()
		return t != nil && s.leadsIn(t.number)
	}
	return s.reachesLeadersState()
}

// reachesLeadersState waits a moment for this node to apply what the leader has applied. Raft's indices do not
// tell: a follower's commit index ends with its own log, and an entry counts as applied once it is queued.
func (s *Server) reachesLeadersState() bool {
	leader := s.askNode(s.ctx, s.leaderAPI())
	ctx, cancel := context.WithTimeout(s.ctx, askTimeout)
	defer cancel()
	for leader.GetLeader() && linux.Sleep(ctx, learnPoll) == nil {
		if applied, _ := s.fsm.at(); applied >= leader.Applied {
			return true
		}
	}
	return false
}

// listBackups returns the times of the backups, the nearest to now first, so that those which a wrong
// clock has dated in the future do not count as the newest.
func listBackups(dir string, now time.Time) (have []time.Time, err error) {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	for _, e := range entries {
		if t, err := time.Parse(backupName, e.Name()); err == nil {
			have = append(have, t)
		}
	}
	slices.SortFunc(have, func(a, b time.Time) int { return cmp.Compare(now.Sub(a).Abs(), now.Sub(b).Abs()) })
	return have, err
}

func surplusBackups(have []time.Time, keep int) (surplus []time.Time) {
	const day = 24 * time.Hour
	for i, t := range have {
		if i-len(surplus) >= keep || i >= backupsRecent && t.Truncate(day).Equal(have[i-1].Truncate(day)) {
			surplus = append(surplus, t)
		}
	}
	return surplus
}

func (s *Server) roomForBackups() error {
	free, err := s.cfg.free(s.cfg.BackupDir)
	if err == nil && free < backupReserve {
		return status.Errorf(status.NoSpace, "it would leave less than %d GiB free on the disk of %s", backupReserve>>30, s.cfg.BackupDir)
	}
	return err
}

// saveBackup writes a backup. Crash safety: it gets its name when it is complete, and the next
// attempt overwrites an unfinished one.
func (s *Server) saveBackup(now time.Time) error {
	dir := s.cfg.BackupDir
	if err := os.Mkdir(dir, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	sn, err := s.fsm.snapshot()
	if err != nil {
		return err
	}
	defer sn.Release()
	f, err := os.OpenFile(filepath.Join(dir, unfinishedBackup), os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	err = sn.writeBackup(backupFile{f, s.roomForBackups}, sn.lastCommand(), s.raft.Load().CurrentTerm(), s.peersOf(voters(s.servers())), s.lineage.Load())
	if err := errors.Join(err, f.Close()); err != nil {
		return errors.Join(err, os.Remove(f.Name()))
	}
	if err := errors.Join(linux.Rename(f.Name(), filepath.Join(dir, now.UTC().Format(backupName))), linux.SyncName(dir)); err != nil {
		return fmt.Errorf("naming the backup: %w", err)
	}
	return nil
}

// backupFile stops before the disk fills. It syncs each piece, or a commit would wait for the whole file.
type backupFile struct {
	f    *os.File
	room func() error
}

// Write implements io.Writer.
func (w backupFile) Write(b []byte) (int, error) {
	if err := w.room(); err != nil {
		return 0, err
	}
	n, err := w.f.Write(b)
	return n, errors.Join(err, w.f.Sync())
}
