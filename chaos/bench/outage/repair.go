// This file compares the repair of damaged blocks with a resync.

package outage

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/cairnstore/cairn/chaos/check"
	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/chaos/rig/sick"
)

const (
	repairBytes  = 256 << 20 // as many blocks as a store can list as damaged
	repairBlocks = repairBytes / check.BlockBytes
	progressPoll = 50 * time.Millisecond
)

// repair copies the same blocks to the same replica twice in each round: because it has missed them, and
// because they are corrupt on its disk. The volume is attached and idle.
func repair(ctx context.Context, l *lab) error {
	_, uri, err := l.volume(ctx, volumeName, 3, steady())
	if err != nil {
		return err
	}
	if err := writeContent(ctx, uri, repairBytes); err != nil { // every replica gets the chunks
		return err
	}
	for round := range l.rounds {
		if err := l.settle(ctx, volumeName); err != nil {
			return err
		}
		resync, err := l.resyncRate(ctx, uri, l.victim(round))
		if err != nil {
			return err
		}
		repair, err := l.repairRate(ctx, l.victim(round))
		if err != nil {
			return err
		}
		const perMiB = 1 << 20 / check.BlockBytes
		l.figures = append(l.figures, repair.perSecond()/resync.perSecond())
		l.talk(round, "resync at %.0f MiB/s with %v of CPU time a block, repair at %.0f MiB/s with %v",
			resync.perSecond()/perMiB, resync.cpuEach(), repair.perSecond()/perMiB, repair.cpuEach())
	}
	return nil
}

func (l *lab) resyncRate(ctx context.Context, uri, host string) (rate, error) {
	if err := errors.Join(l.Hold(host), l.Kill(host)); err != nil {
		return rate{}, err
	}
	if err := errors.Join(writeContent(ctx, uri, repairBytes), l.Release(host)); err != nil {
		return rate{}, err
	}
	return l.progress(ctx, host, func() (int64, error) {
		v, err := l.ShowVolume(ctx, volumeName)
		for _, m := range v.Members {
			if m.Host == host && m.State == "in-sync" {
				return 0, err
			} else if m.Host == host && m.State == "joining" {
				return max(1, repairBlocks-int64(m.JoinedBytes/check.BlockBytes)), err
			}
		}
		return repairBlocks, err
	})
}

func (l *lab) repairRate(ctx context.Context, host string) (rate, error) {
	ids, err := l.storesOf(ctx, host)
	if err = errors.Join(err, l.settle(ctx, volumeName)); err != nil {
		return rate{}, err
	}
	if n, err := sick.Corrupt(filepath.Join(l.Dir(), host, "store-1"), marked); err != nil || n < repairBlocks {
		return rate{}, errors.Join(err, fmt.Errorf("only %d blocks of %s were corrupted", n, host))
	}
	verify := func() error {
		_, err := l.CairnWithin(ctx, settleMaxFor, "store", "verify", ids[0])
		return err
	}
	err = verify()
	if found, ok := errors.AsType[*cluster.CommandError](err); !ok || found.Status != 1 {
		return rate{}, errors.Join(fmt.Errorf("a scrub has not reported the corrupt blocks of %s", host), err)
	}
	r, err := l.progress(ctx, host, func() (int64, error) {
		var s storeDetail
		err := l.Query(ctx, &s, "store", "show", ids[0])
		return s.BadBlockCount, err
	})
	if err != nil {
		return rate{}, err
	}
	return r, verify()
}

// progress polls the number of blocks that a host lacks until it is 0. The rate counts from the last poll
// before that number fell, so it leaves out the time that a host needs to start or to notice the damage.
// A poll would slow the copying down, so from then on it waits for a pause in the host's writes.
func (l *lab) progress(ctx context.Context, host string, blocksLeft func() (int64, error)) (r rate, err error) {
	var left, written int64
	err = cluster.Poll(ctx, progressPoll, settleMaxFor, host+" has all blocks", func() (_ bool, err error) {
		if before := written; left < r.n {
			if written, err = l.bytesWritten(host); err != nil || written > before {
				return false, err
			}
		}
		if left, err = blocksLeft(); err != nil {
			return false, err
		}
		if r.to, err = l.now(); left >= r.n {
			r.n, r.from = left, r.to
		}
		return left == 0, err
	})
	if err == nil && r.n == 0 {
		err = fmt.Errorf("%s had all blocks before the measurement began", host)
	}
	return r, err
}

// bytesWritten returns how much a host's process has written to disks, rounded down so that its idle writes
// hardly count.
func (l *lab) bytesWritten(host string) (n int64, err error) {
	pid, err := l.Pid(host)
	if err != nil {
		return 0, err
	}
	counters, err := os.ReadFile(fmt.Sprintf("/proc/%d/io", pid))
	if err != nil {
		return 0, err
	}
	_, rest, _ := strings.Cut(string(counters), "\nwrite_bytes:")
	_, err = fmt.Sscan(rest, &n)
	return n &^ (128<<10 - 1), err
}
