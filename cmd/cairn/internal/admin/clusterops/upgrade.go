// This file upgrades a cluster, or rolls it back, one machine at a time.
//
// It is not a task and keeps no state, because it must work while every daemon runs an earlier
// release. The next step follows from the versions that the daemons report, and from the scratch
// volume, which names the machine that an interrupted run was working on (upgrade_check.go).

package clusterops

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/build"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/risk"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Upgrade describes a change of all machines to this binary's version, or away from it.
type Upgrade struct {
	// Exec installs the wanted version on a machine and restarts its daemons. Undo, which may be
	// nil, reverses that.
	Exec, Undo func(ctx context.Context, machine string) error

	Rollback   bool          // away from this version
	Single     bool          // Exec or Undo ignores its machine, which suits only a cluster of one
	AllowPause bool          // restart even machines that the quorum or a volume depends on
	SkipResync []string      // volumes whose replicas need not resync, if they are out of sync at the start
	DryRun     bool          // only check, and list the machines
	BackupDir  string        // for the backup of the metadata
	Timeout    time.Duration // of Exec, of Undo and of each wait
}

// Upgraded is the result of an upgrade or a rollback.
type Upgraded struct {
	Machines []string `json:"machines"`         // that were changed, in order; in a dry run, that would be
	Backup   string   `json:"backup,omitempty"` // the file with the metadata from before
}

// upgrader is one run of an Upgrade.
type upgrader struct {
	*admin.Session
	Upgrade

	cluster *health.Cluster // the latest status, without the scratch volume
	begun   string          // the machine that the scratch volume names; "" if there is none
	stopped time.Time       // the latest time at which this run or an earlier one may have stopped a host

	skipped   map[volumeReplica]bool // those of SkipResync that have not been seen in sync; cluster lacks them
	unchecked []backupops.Repository // whose format is not known yet; nil before the first check
}

// Upgrade changes one machine after another, and stops at the first failure.
func (s ClusterService) Upgrade(ctx context.Context, r Upgrade) (*Upgraded, error) {
	if st, err := os.Stat(r.BackupDir); err != nil || !st.IsDir() {
		return nil, status.Errorf(status.Invalid, "%s is not a directory: name one for the backup of the metadata with --backup-dir", r.BackupDir)
	}
	u, done := &upgrader{Session: s.Session, Upgrade: r, stopped: time.Now()}, &Upgraded{Machines: []string{}}
	if err := u.look(ctx); err != nil {
		return nil, err
	}
	if err := cmp.Or(u.checkPlan(ctx), u.warnOfBootFiles(ctx), u.announceDefaults(ctx), u.announceChanges(ctx)); err != nil {
		return nil, err
	}
	for {
		if err := u.awaitHeartbeats(ctx); err != nil {
			return nil, err
		}
		if err := u.checkRepositories(ctx); err != nil {
			return nil, err
		}
		m, ok := u.next(done.Machines)
		switch {
		case !ok:
			u.reportEnd(done)
			return done, nil
		case r.DryRun:
			s.Say("would change %s", m)
		default:
			if err := u.backUpOnce(ctx, done); err != nil {
				return nil, err
			}
			if err := u.change(ctx, m); err != nil {
				return nil, err
			}
		}
		done.Machines = append(done.Machines, m.Name)
	}
}

// look reads the cluster's status.
func (u *upgrader) look(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, admin.ShortWait)
	defer cancel()
	w, err := Cluster(u.Session).Status(ctx)
	if err != nil {
		return err
	}
	u.cluster, u.begun = w, ""
	u.hideSkipped()
	if i := slices.IndexFunc(w.Volumes, func(v health.Volume) bool { return v.Name == scratchVolume && v.Tags[scratchTag] != "" }); i >= 0 {
		u.begun = w.Volumes[i].Tags[scratchTag]
		w.Volumes = slices.Delete(w.Volumes, i, i+1)
	}
	return nil
}

// volumeReplica names a member of a volume.
type volumeReplica struct{ volume, store string }

// hideSkipped removes the replicas that nobody waits for from the status.
func (u *upgrader) hideSkipped() {
	before := u.skipped
	u.skipped = map[volumeReplica]bool{}
	for i, v := range u.cluster.Volumes {
		u.cluster.Volumes[i].Members = slices.DeleteFunc(v.Members, func(m health.Member) bool {
			r := volumeReplica{v.Name, m.Store}
			if !m.InSync && (before[r] || before == nil && slices.Contains(u.SkipResync, v.Name)) {
				u.skipped[r] = true
			}
			return u.skipped[r]
		})
	}
}

// heartbeatWait is the time in which every running host reports to a new metadata leader.
const heartbeatWait = 5 * time.Second

// awaitHeartbeats keeps hosts from being taken for down just after an election.
func (u *upgrader) awaitHeartbeats(ctx context.Context) error {
	unheard := func(h health.Host) bool { return !h.Up && h.LastSeenMs < 0 }
	for end := time.Now().Add(heartbeatWait); slices.ContainsFunc(u.cluster.Hosts, unheard) && time.Now().Before(end); {
		if err := cmp.Or(linux.Sleep(ctx, volumeops.RetryDelay), u.look(ctx)); err != nil {
			return err
		}
	}
	return nil
}

// unchanged says which daemon of a machine is not known to run the wanted version, or returns "".
func (u *upgrader) unchanged(m health.Machine) string {
	for _, d := range m.Daemons() {
		switch current := d.Version == build.Version(); {
		case !d.Responds:
			return d.Name + " does not respond"
		case current && u.Rollback:
			return d.Name + " still runs " + d.Version
		case !current && !u.Rollback:
			return fmt.Sprintf("%s runs %s instead of %s", d.Name, d.Version, build.Version())
		}
	}
	return ""
}

// next chooses the machine to change: first the one of an interrupted run, then one that is in
// trouble, and the leader's last.
func (u *upgrader) next(done []string) (health.Machine, bool) {
	left := slices.DeleteFunc(u.cluster.Machines(), func(m health.Machine) bool {
		return slices.Contains(done, m.Name) || m.Name != u.begun && u.unchanged(m) == ""
	})
	if len(left) == 0 {
		return health.Machine{}, false
	}
	rank := func(m health.Machine) int {
		return slices.Index([]bool{m.Name == u.begun, u.Rollback && u.cluster.Behind(m, 0) != "", !m.Leads() && len(m.Meta) > 0, !m.Leads(), true}, true)
	}
	return slices.MinFunc(left, func(a, b health.Machine) int { return rank(a) - rank(b) }), true
}

// checkPlan refuses, before anything changes, what no waiting can repair.
func (u *upgrader) checkPlan(ctx context.Context) error {
	if err := u.checkNBDClientsKnown(); err != nil {
		return fmt.Errorf("%w; nothing was changed", err)
	}
	switch used := u.cluster.StateVersion(); {
	case u.Single && len(u.cluster.Machines()) > 1:
		return status.Errorf(status.Invalid, "the cluster has several machines, so each command must contain {machine}, as in 'ssh {machine} dpkg -i cairn.deb'")
	case slices.ContainsFunc(u.cluster.Volumes, func(v health.Volume) bool { return v.Name == scratchVolume }):
		return status.Errorf(status.Exists, "volume %s has the name that an upgrade needs for its test of I/O: rename it", scratchVolume)
	case used > state.Format:
		return status.Errorf(status.Unsupported, "the cluster uses state version %d, and this command supports only %d: run the cairn of the release that you are installing", used, state.Format)
	case used == state.Format && u.Rollback:
		return status.Errorf(status.Conflict, "there is no unfinished upgrade to roll back: the cluster uses state version %d, which earlier releases cannot read", used)
	}
	if why := u.cluster.IndexMove(true); why != "" && !u.Rollback {
		return status.Errorf(status.NoSpace, "%s: free that space, or drain the store; nothing was changed", why)
	}
	for _, m := range u.cluster.Machines() {
		if u.unchanged(m) == "" {
			continue
		}
		if err := cmp.Or(u.checkSpare(ctx, m), u.checkMaintenance(u.machine(u.begun))); err != nil {
			return fmt.Errorf("%w; nothing was changed", err)
		}
	}
	return nil
}

// checkSpare refuses a machine that the cluster cannot do without, unless it is the only one.
// The upgrade waits for all stores that are not retired, so they count as working and in sync.
func (u *upgrader) checkSpare(ctx context.Context, m health.Machine) error {
	if why := m.RestartLoses(); why != "" {
		return status.Errorf(status.Conflict, "%s: follow the advice of `cairn status`", why)
	}
	if u.AllowPause || len(u.cluster.Machines()) == 1 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, admin.ShortWait)
	defer cancel()
	retired := map[string]bool{}
	for _, h := range u.cluster.Hosts {
		for _, s := range h.Stores {
			retired[s.ID] = s.Retired
		}
	}
	awaited := func(store string) bool { return !retired[fmt.Sprintf("%x", store)] }
	suppose := func(s *risk.Store) { s.Up, s.Stopping = s.Up || awaited(s.ID), m.HasHost(s.Host.Name) }
	resync := func(v *pb.Volume) {
		for _, r := range v.Members {
			r.InSync = r.InSync || awaited(string(r.Store)) && !u.skipped[volumeReplica{v.Name, fmt.Sprintf("%x", r.Store)}]
		}
	}
	outage := health.Outage{NoQuorum: u.cluster.QuorumNeedsMachine(m)}
	if _, err := Hosts(u.Session).forecast(ctx, suppose, resync, func(v *pb.Volume, r risk.Risk) {
		if v.Name != scratchVolume {
			outage.Add(v, r)
		}
	}); err != nil {
		return err
	}
	if why := outage.String(); why != "" {
		return status.Errorf(status.Conflict, "while %s restarts, %s; add --allow-pause if I/O may wait until it is back", m, why)
	}
	return nil
}

// checkMaintenance fails if a host of another machine is in maintenance.
func (u *upgrader) checkMaintenance(m health.Machine) error {
	for _, h := range u.cluster.Hosts {
		if h.Away != "" && !m.HasHost(h.Name) {
			return status.Errorf(status.Conflict, "host %s is in maintenance and may go down at any time: wait, or run `cairn host maintenance %[1]s --end`", h.Name)
		}
	}
	return nil
}

// machine returns the latest state of a machine. It has no daemons if the cluster has none there.
func (u *upgrader) machine(name string) health.Machine {
	for _, m := range u.cluster.Machines() {
		if m.Name == name {
			return m
		}
	}
	return health.Machine{Name: name}
}

func (u *upgrader) backUpOnce(ctx context.Context, done *Upgraded) error {
	if done.Backup != "" {
		return nil
	}
	before := "upgrade"
	if u.Rollback {
		before = "rollback"
	}
	done.Backup = filepath.Join(u.BackupDir, fmt.Sprintf("before-%s-%s.meta", before, time.Now().UTC().Format("20060102T150405Z")))
	if err := backupops.MetaBackups(u.Session).Backup(ctx, done.Backup, done.Backup, nil); err != nil {
		return fmt.Errorf("cannot back up the metadata, so nothing was changed: %w", err)
	}
	return nil
}

func (u *upgrader) reportEnd(done *Upgraded) {
	switch {
	case u.DryRun && len(done.Machines) > 0:
	case u.Rollback:
		u.Say("no machine runs %s", build.Version())
	case u.cluster.StateVersion() < state.Format:
		u.Say("all machines run %s\nrun `cairn upgrade finish` to enable the new features; until then, `cairn upgrade rollback` is possible", build.Version())
		if err := u.checkNBDClientsListed(); err != nil {
			u.Say("before you finish: %s", status.Plain(err))
		}
	case len(done.Machines) == 0:
		u.Say("all machines already run %s; to install a newer release, run that release's `cairn upgrade`", build.Version())
	default:
		u.Say("all machines run %s", build.Version())
	}
}
