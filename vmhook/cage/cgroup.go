// This file limits a program's memory, tasks and CPU with cgroups, on a machine without systemd.

package cage

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"
)

// Limits bounds a program's resource usage.
type Limits struct {
	MemoryBytes uint64
	Tasks       int // processes and threads
	CPUs        int // determines CPUWeight and CPUsMax
}

// CPUWeight returns the program's weight among the others under CPU contention, in the unit of
// cgroup v2.
func (l Limits) CPUWeight() int { return min(100*l.CPUs, 10_000) }

// CPUsMax returns how many CPUs the program may keep busy.
func (l Limits) CPUsMax() int { return l.CPUs + 1 }

const (
	// cgroups is the mount point of the cgroup file system.
	cgroups = "/sys/fs/cgroup"

	// parent holds the cgroups of all programs. They compete with each other inside it, and only with
	// its default weight against the rest of the machine. It exists while it has any.
	parent = "cairn-vms"
)

// groupsOf returns a user's cgroups below dir: one with cgroup v2, or one per controller with v1.
func groupsOf(root string, uid int) (groups []string, v2 bool) {
	name := filepath.Join(parent, fmt.Sprintf("cairn-vm-%d", uid))
	if _, err := os.Stat(filepath.Join(root, "cgroup.controllers")); err == nil {
		return []string{filepath.Join(root, name)}, true
	}
	return []string{filepath.Join(root, "memory", name), filepath.Join(root, "pids", name), filepath.Join(root, "cpu", name)}, false
}

// Limit creates a user's cgroups and moves the processes into them; Unlimit removes them. They are
// outside the cgroup of the service that starts the program, so that the service can restart while
// the program keeps running. The move takes the kernel some milliseconds, during which the program
// is already starting.
func Limit(uid int, pids []int, l Limits) error {
	groups, err := limit(cgroups, uid, l)
	for _, g := range groups {
		for _, pid := range pids {
			if err == nil {
				err = set(g, "cgroup.procs", pid)
			}
		}
	}
	return err
}

// TryLimits returns an error if limits cannot be set on this machine.
func TryLimits(uid int) error {
	_, err := limit(cgroups, uid, Limits{MemoryBytes: 1 << 30, Tasks: 1, CPUs: 1})
	return errors.Join(err, Unlimit(uid))
}

func set(group, name string, value any) error {
	return os.WriteFile(filepath.Join(group, name), fmt.Append(nil, value), 0o600)
}

func limit(root string, uid int, l Limits) (groups []string, err error) {
	groups, v2 := groupsOf(root, uid)
	if v2 {
		return groups, limitV2(root, groups[0], l)
	}
	memory, pids, cpu := groups[0], groups[1], groups[2]
	if err := errors.Join(create(memory), create(pids)); err != nil {
		return nil, err
	}
	if errors.Join(create(cpu), set(cpu, "cpu.shares", 1024*l.CPUs), set(cpu, "cpu.cfs_quota_us", l.CPUsMax()*periodUs)) != nil {
		groups = groups[:2] // the kernel may lack the CPU controller; the other limits work without it
	}
	return groups, errors.Join(set(memory, "memory.limit_in_bytes", l.MemoryBytes), set(pids, "pids.max", l.Tasks))
}

// periodUs is the kernel's CFS period. A program's quota is one period per CPU that it may use.
const periodUs = 100_000

func limitV2(root, group string, l Limits) error {
	enable := func(controllers string) error {
		return errors.Join(set(root, "cgroup.subtree_control", controllers), set(filepath.Dir(group), "cgroup.subtree_control", controllers))
	}
	if err := create(group); err != nil {
		return err
	}
	if err := errors.Join(enable("+memory +pids"), set(group, "memory.max", l.MemoryBytes), set(group, "pids.max", l.Tasks)); err != nil {
		return err
	}
	// The kernel may lack the CPU controller; the other limits work without it.
	_ = errors.Join(enable("+memory +pids +cpu"), set(group, "cpu.weight", l.CPUWeight()), set(group, "cpu.max", l.CPUsMax()*periodUs))
	return nil
}

// createTries bounds how often create loses the parent to the Unlimit of another program.
const createTries = 10

// create creates a cgroup and its parent, but not the directory of a missing controller.
func create(group string) (err error) {
	for range createTries {
		if err = os.Mkdir(filepath.Dir(group), 0o755); err == nil || errors.Is(err, os.ErrExist) {
			err = os.Mkdir(group, 0o755)
		}
		if !errors.Is(err, os.ErrNotExist) && !errors.Is(err, syscall.ENODEV) {
			break
		}
	}
	if errors.Is(err, os.ErrExist) {
		return nil
	}
	return err
}

// An exited process stays in its cgroups until its parent has reaped it.
const (
	reapMaxWait = time.Second
	reapPoll    = 5 * time.Millisecond
)

// Unlimit removes the cgroups of a user whose program has exited.
func Unlimit(uid int) error {
	groups, _ := groupsOf(cgroups, uid)
	err := remove(groups)
	for _, g := range groups {
		_ = os.Remove(filepath.Dir(g)) // fails while it has other cgroups
	}
	return err
}

func remove(groups []string) error {
	var errs []error
	for _, g := range groups {
		err := syscall.Rmdir(g)
		for end := time.Now().Add(reapMaxWait); err == syscall.EBUSY && time.Now().Before(end); err = syscall.Rmdir(g) {
			time.Sleep(reapPoll)
		}
		if _, serr := os.Stat(g); err != nil && serr == nil { // a read-only mount does not report a missing cgroup as such
			errs = append(errs, &os.PathError{Op: "remove", Path: g, Err: err})
		}
	}
	return errors.Join(errs...)
}
