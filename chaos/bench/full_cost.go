// This file measures a run with the costs that a server can defer: the final flush, and the
// housekeeping that follows.

package bench

import (
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/internal/linux"
)

// Servers are idle once they stay below idleCPU and idleBytes for idleWindow, which is longer than
// the pause after which a store defragments at full speed.
const (
	idleWindow  = time.Second
	idleCPU     = idleWindow / 4
	idleBytes   = 1 << 20
	idleWindows = 300 // at most
)

// consumed is what processes have used.
type consumed struct {
	cpu     time.Duration
	written uint64 // bytes, to disks
	read    uint64 // bytes, from disks
}

func (c consumed) since(old consumed) consumed {
	return consumed{c.cpu - old.cpu, c.written - old.written, c.read - old.read}
}

func consumedBy(s side) (c consumed, err error) {
	pids, err := s.pids()
	if err != nil {
		return c, err
	}
	for _, pid := range pids {
		read, written, err := diskBytesOf(pid)
		if err != nil {
			return c, err
		}
		c.read, c.written = c.read+read, c.written+written
	}
	c.cpu, err = machines.CPUTime(pids)
	return c, err
}

// diskBytesOf returns the bytes that a process has read from disks and written to them.
func diskBytesOf(pid int) (read, written uint64, err error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/io", pid))
	if err != nil {
		return 0, 0, err
	}
	_, rest, _ := strings.Cut(string(text), "\nread_bytes: ")
	if _, err := fmt.Sscanf(rest, "%d\nwrite_bytes: %d", &read, &written); err != nil {
		return 0, 0, fmt.Errorf("cannot read the I/O counters of process %d: %w", pid, err)
	}
	return read, written, nil
}

// awaitIdle waits for the end of a side's housekeeping, and returns its CPU time.
func awaitIdle(ctx context.Context, s side) (time.Duration, error) {
	return cpuUntilIdle(func() (consumed, error) {
		before, err := consumedBy(s)
		if err != nil {
			return consumed{}, err
		}
		if err := linux.Sleep(ctx, idleWindow); err != nil {
			return consumed{}, err
		}
		after, err := consumedBy(s)
		return after.since(before), err
	})
}

// cpuUntilIdle sums the CPU time of the windows before the first idle one, less what idle servers use.
func cpuUntilIdle(window func() (consumed, error)) (busy time.Duration, err error) {
	for n := range idleWindows {
		c, err := window()
		if err != nil {
			return 0, err
		}
		if c.cpu < idleCPU && c.written < idleBytes {
			return max(0, busy-time.Duration(n)*c.cpu), nil
		}
		busy += c.cpu
	}
	return 0, fmt.Errorf("the servers are still busy %v after the load ended", idleWindows*idleWindow)
}

// warmUp brings a disk's data into the server's cache, which some servers' writes bypass.
var warmUp = job{name: "warm-up", rw: "read", block: "1M", depth: 4}

// warm runs warmUp, for cairn twice: its cache takes a block at the second read, and the first can make
// stores defragment the data.
func warm(ctx context.Context, s side, sizeBytes uint64) error {
	if _, err := runFio(ctx, warmUp, s, sizeBytes, 0); err != nil {
		return err
	}
	if _, isCairn := s.(*cairnSide); !isCairn {
		return nil
	}
	if _, err := awaitIdle(ctx, s); err != nil {
		return err
	}
	_, err := runFio(ctx, warmUp, s, sizeBytes, 0)
	return err
}

// runAtFullCost is runFio with three additions. Reads find their data cached. Writes end with a flush
// that counts towards their time. Then the side's housekeeping is awaited, so that it is charged to
// this run and does not slow the next.
func runAtFullCost(ctx context.Context, j job, s side, sizeBytes uint64, d time.Duration) (x sample, err error) {
	if j.reads() {
		if err := warm(ctx, s, sizeBytes); err != nil {
			return x, err
		}
	}
	if !j.writes() {
		return runFio(ctx, j, s, sizeBytes, d)
	}
	before, err := consumedBy(s)
	if err != nil {
		return x, err
	}
	j.finalFlush = true
	if x, err = runFio(ctx, j, s, sizeBytes, d); err != nil {
		return x, err
	}
	err = x.addDeferredCosts(ctx, j, s, before)
	return x, err
}

// addDeferredCosts waits for the housekeeping after a job that writes. It records that, and the disk I/O
// since the start of the run.
func (x *sample) addDeferredCosts(ctx context.Context, j job, s side, before consumed) error {
	if j.writes() {
		housekeeping, err := awaitIdle(ctx, s)
		if err != nil {
			return err
		}
		x.HousekeepingCPUUs = float64(housekeeping.Microseconds()) / x.IOs
	}
	after, err := consumedBy(s)
	used := after.since(before)
	x.DiskKiB, x.ReadKiB = float64(used.written)/1024/x.IOs, float64(used.read)/1024/x.IOs
	return err
}
