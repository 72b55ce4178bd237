// This file refuses a run that cannot work, before anything starts.

package storm

import (
	"os/exec"

	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/chaos/storm/scenario"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/platform"
)

// clusterFor returns the cluster that can have the faults of some rounds.
func (cfg Config) clusterFor(rounds ...*scenario.Scenario) cluster.Config {
	sc := cfg.Scenario
	c := cluster.Config{Bin: cfg.Bin, Hosts: sc.Hosts, Metas: sc.Metas, Seed: cfg.Seed, Other: cfg.Other, Disks: sc.Disks}
	for _, r := range rounds {
		c.Faults.Rules = append(c.Faults.Rules, r.Script.Rules...)
	}
	return c
}

// NeedsIsolation reports whether the run can start only after cluster.Isolate.
func (cfg Config) NeedsIsolation() bool {
	rounds, _ := cfg.Scenario.Rounds() // Check reports the error
	return cfg.Remote == nil && cfg.clusterFor(rounds...).NeedsIsolation()
}

// Check returns why the run is invalid or impossible on this machine. It starts nothing.
func (cfg Config) Check() error {
	rounds, err := cfg.Scenario.Rounds()
	if err != nil {
		return err
	}
	sc, system := cfg.Scenario, cfg.clusterFor(rounds...).BreaksSystemDisks()
	switch {
	case cfg.Round < 0 || cfg.Rate < 0:
		return status.Errorf(status.Invalid, "--round and --rate must be at least 1")
	case cfg.Round > 0 && cfg.Dir != "":
		return status.Errorf(status.Invalid, "--round plays one round on a new cluster: omit --continue")
	case cfg.Remote != nil && cfg.Dir != "":
		return status.Errorf(status.Invalid, "only a run that starts its own cluster can be continued: omit --continue")
	case cfg.Remote != nil && (system || sc.Disks != cluster.Disks{}):
		return status.Errorf(status.Unsupported, "%s would tamper with the disks of a running cluster: let the run start its own", sc.Name)
	case system && cfg.Dir != "":
		return status.Errorf(status.Invalid, "%s breaks system disks, which last only as long as the run: omit --continue", sc.Name)
	}
	for _, r := range rounds {
		if err := cfg.checkRound(r); err != nil {
			return err
		}
	}
	return nil
}

func (cfg Config) checkRound(sc *scenario.Scenario) error {
	own, _ := sc.Has("exec")
	for _, command := range []string{own.Command, sc.Verify} {
		if command == "" {
			continue
		}
		if err := checkProgram(command); err != nil {
			return err
		}
	}
	if _, ok := sc.Has("fio"); ok {
		for _, program := range []string{"fio", "qemu-storage-daemon"} {
			if _, err := exec.LookPath(program); err != nil {
				return status.Errorf(status.Unsupported, "the load fio needs the program %s: install it", program)
			}
		}
	}
	if cfg.Remote != nil {
		return possibleOnRemote(sc)
	}
	_, vms := sc.Has("vms")
	if _, guest := sc.Has("guest"); vms || guest {
		if _, err := (platform.System{}).FindQEMU(); err != nil {
			return err
		}
	}
	if _, ok := sc.Has("protocol"); ok && (sc.Does(dataLossFaults...) || sc.Does(storeLossFaults...)) {
		return status.Errorf(status.Invalid, "%s combines the protocol load, which expects stores to keep what they acknowledge, with disk "+
			"corruption, errors or replacement: run them separately", sc.Name)
	}
	c := cfg.clusterFor()
	c.Faults = sc.Script
	return c.Check()
}
