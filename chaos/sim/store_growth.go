// This file grows stores while they serve.

package sim

import "github.com/cairnstore/cairn/proto/status"

// growthBytes is the end of each memory disk that its store does not see until the disk is enlarged.
const growthBytes = 8 * segmentBytes

// planGrowth returns the client operation at which a third of the stores grow. The sizes of a healingRun's
// disks are part of its scenario.
func (n *node) planGrowth() int {
	r := n.indexPlan.rng
	if at := r.IntN(n.w.cfg.Steps); r.IntN(3) == 0 && n.w.shape.healing == nil {
		return at
	}
	return notPlanned
}

// grow enlarges the disk and its store, once that is due. Store.Grow blocks, so it needs a disk that is idle
// and works.
func (n *node) grow() {
	d := n.disk
	if n.w.load.begun < n.growAt || !n.w.faults.improvises() || len(d.pending) > 0 || !d.sound() || d.failNext || n.store.Usage().Failed {
		return
	}
	d.grown = true
	n.now(func() error {
		_, _, err := n.store.Grow(func() error { return nil })
		if status.Of(err) == status.NoSpace { // for its own records; the next step tries again
			return nil
		}
		n.growAt = notPlanned
		n.w.reached["store grown"]++
		n.w.note(n.name, "grown", func() string { return "" })
		return err
	})
}
