package gateway

import (
	"context"
	"sync"
	"testing"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/meta/state"
)

// Ticks and late replies keep arriving while a detach waits for its last metadata call. So do the
// requests of a handover's other volumes, after it has been given up.
func TestEventsMayArriveDuringAWaitForCalls(t *testing.T) {
	v, handover := newRig(t, "", state.Format).attach(), &handoverGroup{}
	ctx, stop := context.WithCancel(t.Context())
	var events sync.WaitGroup
	defer events.Wait()
	defer stop()
	events.Go(func() {
		for ctx.Err() == nil {
			v.step(&volume.Tick{})
			handover.told.Add(1)
			handover.told.Done()
		}
	})
	for range 100_000 {
		var called, told bool
		v.wg.Go(func() { called = true })
		v.wg.Wait()
		handover.told.Go(func() { told = true })
		if handover.told.Wait(); !called || !told {
			t.Fatal("a wait has ended before its call")
		}
	}
}
