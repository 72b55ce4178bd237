// This file gives a new cluster the disks that its scenario needs, and breaks its system disks.

package storm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/chaos/rig/sick"
	"github.com/cairnstore/cairn/chaos/storm/scenario"
	"github.com/cairnstore/cairn/proto/status"
)

const systemDiskBytes = 1 << 30

var systemFaults = []fault.Verb{fault.SystemFull, fault.SystemSlow, fault.SystemReadOnly}

func (s *storm) breaksSystemDisks() bool {
	return slices.ContainsFunc(s.rounds, func(sc *scenario.Scenario) bool { return sc.Does(systemFaults...) })
}

// disksPossible returns why the run cannot have the disks that it needs, or nil.
func (s *storm) disksPossible() error {
	sc, system := s.cfg.Scenario, s.breaksSystemDisks()
	switch {
	case s.cfg.Remote != nil && (system || sc.Disks != scenario.Disks{}):
		return status.Errorf(status.Unsupported, "%s would tamper with the disks of a running cluster: let the run start its own", sc.Name)
	case system && s.cfg.Dir != "":
		return status.Errorf(status.Invalid, "%s breaks system disks, which last only as long as the run: omit --continue", sc.Name)
	case system:
		return sick.CanMount()
	}
	return nil
}

// setUpDisks changes the disks of a cluster that has no clients yet. With system, each node's directory
// moves to a disk of its own.
func (r *rig) setUpDisks(ctx context.Context, want scenario.Disks, system bool) error {
	hosts := r.Names(fault.KindHost)
	for _, host := range hosts {
		if want.NoDiscard {
			if err := r.disks.IgnoreDiscards(host); err != nil {
				return err
			}
		}
	}
	if r.used = want.Used; system {
		r.system = map[string]*sick.SystemDisk{}
	} else if !r.used {
		return nil
	}
	if err := r.Down(); err != nil {
		return err
	}
	for _, host := range hosts {
		if err := r.setUpStores(host); err != nil {
			return err
		}
	}
	for _, name := range append(hosts, r.Names(fault.KindMeta)...) {
		if system {
			d, err := sick.MountSystemDisk(ctx, filepath.Join(r.Dir(), name), filepath.Join(r.run(), name+".system"), systemDiskBytes)
			if err != nil {
				return fmt.Errorf("cannot create the system disk of %s: %w", name, err)
			}
			r.system[name] = d
		}
	}
	return r.Up(ctx)
}

// setUpStores fills a stopped host's new stores with old data, and keeps them off its system disk.
func (r *rig) setUpStores(host string) error {
	files, err := r.files(host)
	for _, f := range files {
		if r.system != nil {
			moved := filepath.Join(r.run(), host+"."+filepath.Base(f))
			if err := copySparse(f, moved); err != nil {
				return err
			}
			err = errors.Join(err, os.Remove(f), os.Symlink(moved, f))
		}
		if r.used {
			err = errors.Join(err, sick.WriteOldData(f))
		}
	}
	return err
}

// breakSystemDisk injects a fault into the disk that holds a node's directory.
func (r *rig) breakSystemDisk(ctx context.Context, a fault.Action, name string) (undo func() error, err error) {
	d := r.system[name]
	switch a.Do {
	case fault.SystemFull:
		leave, _ := fault.Size(cmp.Or(a.How, "0"))
		return d.Fill(leave)
	case fault.SystemSlow:
		latency, _ := time.ParseDuration(cmp.Or(a.How, "50ms")) // the script parser has validated it
		return d.Slow(latency), nil
	}
	if err := d.MakeReadOnly(); err != nil {
		return nil, err
	}
	return func() error {
		on, err := r.takeDown(name)
		if err == nil {
			err = d.Remount(context.WithoutCancel(ctx))
		}
		return errors.Join(err, on())
	}, nil
}

// awaitMetaNodes waits until every metadata node works. Clients would not notice one that stays away.
func (r *rig) awaitMetaNodes(ctx context.Context) error {
	return r.Await(ctx, "all metadata nodes work", func(ctx context.Context) (bool, string, error) {
		nodes, err := r.MetaNodes(ctx)
		away := slices.ContainsFunc(nodes, func(n cluster.MetaNode) bool { return n.State != "leader" && n.State != "follower" })
		return !away, fmt.Sprintf("%+v", nodes), err
	})
}
