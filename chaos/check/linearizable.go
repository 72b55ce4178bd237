// This file checks that a history of reads and writes is linearizable.

package check

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"sort"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"
)

// ErrNotLinearizable is wrapped by Linearizable's error when a single correct disk could not have
// produced the history.
var ErrNotLinearizable = errors.New("the history is not linearizable")

// ErrUndecided is wrapped by Linearizable's error when the context ends before the search does.
var ErrUndecided = errors.New("the linearizability check timed out")

// accountMaxOps limits the operations printed for a failing block.
const accountMaxOps = 40

// Linearizable checks linearizability (P1) for each block separately. A history over independent
// registers is linearizable if and only if each register's part is (Herlihy and Wing 1990,
// locality). The search uses porcupine.
//
// A write of unknown outcome may take effect at any time after its invocation, and a read of
// unknown outcome is ignored. A write that was resent on another connection may take effect once
// more per resend, but never after its response. The error describes the first failing block.
func Linearizable(ctx context.Context, h *History) error {
	byBlock := map[uint64][]Op{}
	for _, op := range h.Ops() {
		if op.Kind == Flush || op.Kind == Read && op.Unknown {
			continue
		}
		byBlock[op.Block] = append(byBlock[op.Block], op)
	}
	for _, b := range slices.Sorted(maps.Keys(byBlock)) {
		if err := checkBlock(ctx, b, narrowUnknown(byBlock[b])); err != nil {
			return err
		}
	}
	return nil
}

// narrowUnknown shrinks the search without changing its result. It drops a write of unknown outcome
// whose value was never read: removing it from a valid order leaves a valid order, and it can
// always be placed last. If the value was read, the write took effect before the first response
// that shows it. Zeroes are not unique, so writes of zeroes are left unchanged.
func narrowUnknown(ops []Op) []Op {
	seenNs := map[Value]int64{}
	for _, op := range ops {
		if op.Kind != Read {
			continue
		}
		if at, ok := seenNs[op.Value]; !ok || op.ReturnNs < at {
			seenNs[op.Value] = op.ReturnNs
		}
	}
	out := make([]Op, 0, len(ops))
	for _, op := range ops {
		if op.Kind == Write && op.Unknown && op.Value != 0 {
			at, seen := seenNs[op.Value]
			if !seen {
				continue
			}
			for range op.Resent { // only the first application must precede the read
				out = append(out, op)
			}
			// A value read before it was written stays unknown, and the search rejects it.
			if at >= op.InvokeNs {
				op.ReturnNs, op.Unknown = at, false
			}
		} else if op.Kind == Write {
			for range op.Resent {
				out = append(out, op)
			}
		}
		out = append(out, op)
	}
	return out
}

func checkBlock(ctx context.Context, block uint64, ops []Op) error {
	switch decide(ctx, ops) {
	case porcupine.Ok:
		return nil
	case porcupine.Unknown:
		return fmt.Errorf("%s with %d operations: %w", RegisterName(block), len(ops), ErrUndecided)
	}
	return fmt.Errorf("%s: %w\n%s", RegisterName(block), ErrNotLinearizable, account(ctx, ops))
}

// register models one block. A write without a response may be linearized anywhere in [invoke,
// ∞). That includes after the last read, which is equivalent to never happening.
var register = porcupine.Model{
	Init: func() any { return Value(0) },
	Step: func(state, input, _ any) (bool, any) {
		op := input.(Op)
		if op.Kind == Write {
			return true, op.Value
		}
		return state.(Value) == op.Value, state
	},
}

func decide(ctx context.Context, ops []Op) porcupine.CheckResult {
	in := make([]porcupine.Operation, len(ops))
	for i, op := range ops {
		ret := op.ReturnNs
		if op.Unknown {
			ret = math.MaxInt64
		}
		in[i] = porcupine.Operation{ClientId: op.Client, Input: op, Call: op.InvokeNs, Return: ret}
	}
	var limit time.Duration // 0 = none
	if end, ok := ctx.Deadline(); ok {
		limit = max(time.Until(end), time.Nanosecond)
	}
	if ctx.Err() != nil {
		return porcupine.Unknown
	}
	return porcupine.CheckOperationsTimeout(register, in, limit)
}

// account explains a failing block: the obvious cause if there is one, then the last operations of
// the shortest failing prefix by return time.
func account(ctx context.Context, ops []Op) string {
	var b strings.Builder
	written := map[Value]bool{0: true}
	for _, op := range ops {
		if op.Kind == Write {
			written[op.Value] = true
		}
	}
	for _, op := range ops {
		if op.Kind != Read || written[op.Value] {
			continue
		}
		if op.Value == Torn {
			fmt.Fprintf(&b, "torn: %s read bytes that match no single write\n", describe(op))
		} else {
			fmt.Fprintf(&b, "invented: %s read a value that was never written here\n", describe(op))
		}
		break
	}
	bad := shortestBadPrefix(ctx, ops)
	if n := len(bad) - accountMaxOps; n > 0 {
		fmt.Fprintf(&b, "(%d earlier operations omitted)\n", n)
		bad = bad[n:]
	}
	for i, op := range bad {
		mark := "  "
		if i == len(bad)-1 {
			mark = "✗ " // the history is valid without this response
		}
		fmt.Fprintf(&b, "%s%s\n", mark, describe(op))
	}
	return b.String()
}

// shortestBadPrefix bisects for the first response that makes the history invalid. This works
// because every prefix by return time of a linearizable history is linearizable if pending
// operations count as unknown.
func shortestBadPrefix(ctx context.Context, ops []Op) []Op {
	byReturn := append([]Op(nil), ops...)
	end := func(op Op) int64 {
		if op.Unknown {
			return math.MaxInt64
		}
		return op.ReturnNs
	}
	sort.SliceStable(byReturn, func(i, j int) bool { return end(byReturn[i]) < end(byReturn[j]) })
	n := sort.Search(len(byReturn), func(n int) bool {
		return decide(ctx, prefix(byReturn, n+1)) == porcupine.Illegal
	})
	out := prefix(byReturn, min(n+1, len(byReturn)))
	last := byReturn[min(n, len(byReturn)-1)]
	// List in invocation order, with the offending response last.
	sort.SliceStable(out, func(i, j int) bool {
		if (out[i] == last) != (out[j] == last) {
			return out[j] == last
		}
		return out[i].InvokeNs < out[j].InvokeNs
	})
	return out
}

// prefix returns the first n completed operations, plus every later write invoked before the last
// of them returned, marked as unknown.
func prefix(byReturn []Op, n int) []Op {
	out := append([]Op(nil), byReturn[:n]...)
	cut := byReturn[n-1].ReturnNs
	for _, op := range byReturn[n:] {
		if op.Kind == Write && op.InvokeNs <= cut {
			op.Unknown = true
			out = append(out, op)
		}
	}
	return out
}

func describe(op Op) string {
	end := fmt.Sprintf("%.6f", float64(op.ReturnNs)/1e9)
	if op.Unknown {
		end = "no response"
	}
	if op.Resent > 0 {
		end += fmt.Sprintf(", resent %d times", op.Resent)
	}
	return fmt.Sprintf("client %d %s %s [%.6f s … %s]", op.Client, op.Kind, op.Value, float64(op.InvokeNs)/1e9, end)
}
