package host

import (
	"context"
	"runtime/debug"
	gometrics "runtime/metrics"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
)

// GCPercent lets a host's heap grow to five times its live size, which is a few tens of MiB.
// Request buffers are allocated and freed at a high rate, and at Go's default setting half of the
// CPU time of a read goes to collecting them.
const GCPercent = 400

// heapRoom limits the garbage on top of the live heap. With a 1 PiB volume the live heap exceeds 1
// GiB, mostly for the chunk map.
const heapRoom = 512 << 20

// gcPercentOf returns the GC percentage for a live heap size.
func gcPercentOf(live uint64) int {
	return int(min(GCPercent, max(25, heapRoom*100/max(live, 1))))
}

// boundHeap keeps the GC percentage adjusted until ctx ends.
func boundHeap(ctx context.Context) {
	live, last := []gometrics.Sample{{Name: "/gc/heap/live:bytes"}}, GCPercent
	for linux.Sleep(ctx, linux.UntilNext(1200*time.Millisecond)) == nil {
		gometrics.Read(live)
		if n := gcPercentOf(live[0].Value.Uint64()); n < last-last/8 || n > last+last/8 { // avoid small changes: setting it triggers a collection
			debug.SetGCPercent(n)
			last = n
		}
	}
}
