// This file says what each fault needs, so that a test learns that before it starts a cluster.

package cluster

import (
	"os/exec"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/chaos/rig/hub"
	"github.com/cairnstore/cairn/chaos/rig/lun"
	"github.com/cairnstore/cairn/chaos/rig/sick"
	"github.com/cairnstore/cairn/proto/status"
)

var (
	processFaults = []fault.Verb{fault.Kill, fault.Pause, fault.Hold, fault.Restart, fault.Lose, fault.Steal, fault.Move, fault.Idle, fault.NoFiles}
	diskFaults    = []fault.Verb{fault.Full, fault.Slow, fault.SlowSync, fault.SlowRead, fault.Hang, fault.Unreadable, fault.Fail, fault.Flip, fault.Misread, fault.Forget, fault.Misplace}
	systemFaults  = []fault.Verb{fault.SystemFull, fault.SystemSlow, fault.SystemReadOnly}

	// These faults change a node's files. The first list needs nothing else.
	plainFileFaults = []fault.Verb{fault.Corrupt, fault.DamageIndex, fault.DamageLog, fault.LateDisk, fault.WrongDisk, fault.DeleteDisk, fault.SwapDisks, fault.LateKey, fault.SystemRollback}
	fileFaults      = append([]fault.Verb{fault.Wipe, fault.Rollback, fault.FailWriteback, fault.Readdress, fault.Clone}, plainFileFaults...)
)

// NeedsIsolation reports whether the cluster can start only after Isolate.
func (cfg Config) NeedsIsolation() bool {
	return cfg.Disks != Disks{} || slices.ContainsFunc(cfg.Faults.Rules, func(r fault.Rule) bool { return cfg.needsIsolationFor(r.Do) })
}

func (cfg Config) needsIsolationFor(do fault.Verb) bool {
	bySickDisks := cfg.SickDisks && (do == fault.Unplug || slices.Contains(diskFaults, do))
	return !bySickDisks && !slices.Contains(processFaults, do) && !slices.Contains(plainFileFaults, do)
}

func (cfg Config) does(verbs ...fault.Verb) bool {
	return slices.ContainsFunc(cfg.Faults.Rules, func(r fault.Rule) bool { return slices.Contains(verbs, r.Do) })
}

// BreaksSystemDisks reports whether the nodes get system disks that can fail. They last until Close.
func (cfg Config) BreaksSystemDisks() bool { return cfg.does(systemFaults...) }

// Check returns why this machine, or a cluster with this configuration, cannot have the faults. It
// starts nothing, and leaves out whether Isolate works.
func (cfg Config) Check() error {
	nodes, targets := cfg.nodeNames(), map[string][]string{}
	for _, name := range nodes {
		kind, _, _ := strings.Cut(name, "-")
		targets[kind] = append(targets[kind], name)
	}
	for _, r := range cfg.Faults.Rules {
		switch {
		case strings.HasPrefix(r.Target, fault.KindSpine):
			return status.Errorf(status.Invalid, "%q is a fault of a spine: start `cairn net lab up`, and pass its directory with --lab", r)
		case r.Do == fault.Upgrade && cfg.Other == "":
			return status.Errorf(status.Invalid, "%q restarts a node with another build: pass its binary with --other, or in Config.Other", r)
		case (r.Do == fault.DamageLog || r.Do == fault.SystemRollback && strings.HasPrefix(r.Target, fault.KindMeta)) && cfg.Metas == 1:
			return status.Errorf(status.Invalid, "%q would destroy the only copy of the metadata: use at least 3 metadata nodes", r)
		case r.Do == fault.Cut && namesOthers(r.How) && !slices.ContainsFunc(nodes, func(n string) bool { return isOf(n, r.How) }):
			return status.Errorf(status.Invalid, "%q: the cluster has no %s", r, r.How)
		}
	}
	if _, err := fault.NewScheduler(cfg.Faults, cfg.Seed, targets); err != nil {
		return err
	}
	return cfg.checkMachine()
}

// checkMachine returns why this machine cannot have the faults.
func (cfg Config) checkMachine() error {
	if cfg.does(fault.Upgrade) {
		if _, err := exec.LookPath(cfg.Other); err != nil {
			return status.Errorf(status.Invalid, "the other build cannot be run: %w", err)
		}
	}
	if cfg.does(fault.FailWriteback) {
		if err := lun.Available(); err != nil {
			return err
		}
	}
	if cfg.BreaksSystemDisks() {
		if err := sick.CanMount(); err != nil {
			return err
		}
	}
	if cfg.NeedsIsolation() {
		return hub.Available()
	}
	return nil
}

// isolated refuses a fault for which the cluster was not prepared.
func (c *Cluster) isolated(do fault.Verb) error {
	if c.hub == nil && c.cfg.needsIsolationFor(do) || c.cfg.Other == "" && do == fault.Upgrade {
		return status.Errorf(status.Unsupported, "this cluster was not started for the fault %s: name it in Config.Faults", do)
	}
	return nil
}
