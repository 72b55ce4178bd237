// This file makes the disks of stores and the system disks of nodes fail.

package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/proto/status"
)

// followDiskRules makes the hosts that start from now on follow c.disks.
func (c *Cluster) followDiskRules() error {
	if c.disks.File == "" {
		c.disks.File = filepath.Join(c.run(), "disks")
		c.cfg.Env = append(slices.Clip(c.cfg.Env), c.disks.Env())
	}
	if err := os.MkdirAll(c.run(), 0o700); err != nil {
		return fmt.Errorf("cannot create the cluster's directory: %w", err)
	}
	return nil
}

// AddDiskRule gives the stores of a host, or the one of HOST/DISK, a fault until undo is called. rule
// has the syntax of CAIRN_DISK_RULES, such as "sync slow 250ms". Hosts notice it within 50 ms.
func (c *Cluster) AddDiskRule(host, rule string) (undo func() error, err error) {
	if c.disks.File == "" {
		return nil, errNoSickDisks
	}
	return c.disks.Add(host, rule)
}

// IgnoreDiscards makes a host's stores keep the data that they discard, whatever other faults they get.
func (c *Cluster) IgnoreDiscards(host string) error {
	if c.disks.File == "" {
		return errNoSickDisks
	}
	return c.disks.IgnoreDiscards(host)
}

var errNoSickDisks = status.Errorf(status.Unsupported, "this cluster was not started for faults of disks: set Config.SickDisks")

// breakDisk injects a fault into a host's disks. Silent corruption may be permanent.
func (c *Cluster) breakDisk(a fault.Action, name string) (undo func() error, err error) {
	if undo, err = c.disks.Add(name, diskRuleOf(a)); err != nil {
		return nil, err
	}
	if a.Do == fault.Fail { // a store that saw an I/O error stays offline until its process restarts
		healthy := undo
		undo = func() error { return errors.Join(healthy(), c.KillAtOnce(name)) }
	}
	return undo, nil
}

// diskRuleOf returns a disk fault in the syntax of disk.Rules.
func diskRuleOf(a fault.Action) string {
	where := ""
	if from, to, ok := fault.Range(a.How); ok {
		where = fmt.Sprintf("at %d..%d ", from, to)
	}
	return map[fault.Verb]string{
		fault.Full:       "allocate fails ENOSPC",
		fault.Slow:       "any slow " + cmp.Or(a.How, "20ms"),
		fault.SlowSync:   "sync slow " + cmp.Or(a.How, "300ms"),
		fault.SlowRead:   "read slow " + cmp.Or(a.How, "100ms"),
		fault.Hang:       cmp.Or(a.How, "any") + " hangs",
		fault.Unreadable: "read " + where + "fails EIO",
		fault.Fail:       cmp.Or(a.How, "write") + " fails EIO",
		fault.Flip:       "write " + cmp.Or(a.How, "1%") + " flips 35000",
		fault.Misread:    "read " + cmp.Or(a.How, "1%") + " flips 35000",
		fault.Forget:     "write " + cmp.Or(a.How, "1%") + " lost",
		fault.Misplace:   "write " + cmp.Or(a.How, "1%") + " misdirected 256K",
	}[a.Do]
}

// breakSystemDisk injects a fault into the disk that holds a node's directory.
func (c *Cluster) breakSystemDisk(ctx context.Context, a fault.Action, name string) (undo func() error, err error) {
	d := c.systemDisk(name)
	if d == nil {
		return nil, status.Errorf(status.Unsupported, "%s has no system disk of its own: name the fault %s in Config.Faults", name, a.Do)
	}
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
	remount := func() error { return d.Remount(context.WithoutCancel(ctx)) }
	return func() error { return c.rebootWith(name, remount) }, nil
}
