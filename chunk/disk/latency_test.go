package disk

import (
	"path/filepath"
	"testing"

	"github.com/cairnstore/cairn/internal/loop"
)

func TestLatencyCountsWhatWaitsForTheDevice(t *testing.T) {
	for _, onLoop := range []bool{true, false} {
		d, err := Create(filepath.Join(t.TempDir(), "disk"), 1<<20)
		l, lerr := loop.For("")
		must(t, err, lerr)
		d.async.possible = onLoop && d.HasDirect()
		ops := []*Op{{Kind: Read}, {Kind: Write}, {Kind: Write, Direct: true}, {Kind: Write, Durable: true}, {Kind: Sync}}
		results := make(chan error, len(ops))
		l.NewTask().Run(func() {
			for i, op := range ops {
				if op.Kind != Sync {
					op.Off, op.Bufs = int64(i)*Align, [][]byte{Aligned(Align)}
				}
				op.Done = func(err error) { results <- err }
				d.Submit(op)
			}
		})
		for range ops {
			must(t, <-results)
		}
		must(t, d.Close())
		if got := d.Latency(); got.Reads.Count() != 1 || got.Writes.Count() != 3 || got.Writes.SumUs == 0 {
			t.Errorf("on a loop: %t: %d reads, and %d writes in %d µs", onLoop, got.Reads.Count(), got.Writes.Count(), got.Writes.SumUs)
		}
	}
}
