// This file checks that flushed writes survive a power loss.

package check

import (
	"errors"
	"fmt"
	"maps"
	"slices"
)

// ErrNotDurable is wrapped by Durable's error when a register holds a forbidden value after a power
// loss.
var ErrNotDurable = errors.New("durability is violated")

// Durable checks durability (P2) and crash consistency (P3) for one power loss. before holds all
// operations up to the power loss, and after holds the value of each register at its first read
// since.
//
// A register may hold any written value that was not strictly followed by a durable write. A write
// is durable if it was acknowledged with FUA, or if a flush invoked after its acknowledgement
// succeeded. A write of unknown outcome may or may not have happened. Registers missing from after
// are not checked. Torn is never allowed.
//
// Killing processes without a power loss must lose nothing at all; check that with Linearizable
// over the whole history.
func Durable(before []Op, after map[uint64]Value) error {
	flushed := lastFlushNs(before)
	newest := map[uint64]Op{} // by register: the durable write invoked last
	for _, op := range before {
		if op.Kind != Write || op.Unknown || !(op.Durable || op.ReturnNs < flushed) {
			continue
		}
		if d, ok := newest[op.Block]; !ok || op.InvokeNs > d.InvokeNs {
			newest[op.Block] = op
		}
	}
	allowed := map[uint64]map[Value]bool{}
	for _, op := range before {
		if op.Kind != Write {
			continue
		}
		d, ok := newest[op.Block]
		if ok && !op.Unknown && op.ReturnNs < d.InvokeNs {
			continue // overwritten by a durable write
		}
		if allowed[op.Block] == nil {
			allowed[op.Block] = map[Value]bool{}
		}
		allowed[op.Block][op.Value] = true
	}
	return judge(newest, allowed, after)
}

func judge(newest map[uint64]Op, allowed map[uint64]map[Value]bool, after map[uint64]Value) error {
	for _, r := range slices.Sorted(maps.Keys(after)) {
		v := after[r]
		d, ok := newest[r]
		if allowed[r][v] || v == 0 && !ok {
			continue
		}
		if !ok {
			return fmt.Errorf("%s holds %s, which was never written there, and it has no durable write: %w", RegisterName(r), v, ErrNotDurable)
		}
		return fmt.Errorf("%s holds %s, but must hold %s or a value written later: %w\n%s",
			RegisterName(r), v, d.Value, ErrNotDurable, describe(d))
	}
	return nil
}

// lastFlushNs returns the latest invocation time of a successful flush.
func lastFlushNs(ops []Op) int64 {
	var at int64
	for _, op := range ops {
		if op.Kind == Flush && !op.Unknown {
			at = max(at, op.InvokeNs)
		}
	}
	return at
}
