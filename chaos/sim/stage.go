// This file gives the stores of odd seeds a staging area, and implements its loss.

package sim

import "github.com/cairnstore/cairn/chunk/disk"

// stageBytes is small, so that the ring wraps around and overflows.
const stageBytes = 25 * disk.Align

// staging is a host's staging area. Its memory is kept over a power loss, although it must then be
// ignored.
type staging struct {
	memory []byte
	made   uint64 // stages so far
	used   bool   // by the current process
	hidden bool   // from the next process, as from an older release
}

// stagedDisk returns the disk of a new process, and its stage if it has one.
func (n *node) stagedDisk() (disk.Disk, *disk.Stage) {
	s := &n.staging
	if s.used, s.hidden = n.w.cfg.Seed%2 == 1 && !s.hidden, false; !s.used {
		return n.disk, nil
	}
	if s.memory == nil {
		s.memory = disk.Aligned(stageBytes)
	}
	s.made++
	stage := disk.NewStage(n.disk, s.memory, s.made<<32)
	return stage, stage
}

// loseStage sometimes kills the process and takes its stage away without a reboot, and reports whether it
// has. The stage is deleted, or returns after one process has run without it.
func (n *node) loseStage() bool {
	if !n.staging.used || !n.w.chance(3) {
		return false
	}
	n.w.note(n.name, "stage lost", func() string { return "" })
	n.stop(100)
	if n.staging.hidden = n.w.chance(2); !n.staging.hidden {
		clear(n.staging.memory)
	}
	return true
}
