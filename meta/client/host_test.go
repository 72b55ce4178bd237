package client

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/status"
)

func TestWhileAliveProbesOnlyASlowHost(t *testing.T) {
	for name, c := range map[string]struct {
		call, probe time.Duration // how long the host takes to answer
		probes      int32
		answered    bool
	}{
		"quick":                {call: probeAfter / 2, answered: true},
		"observing a client":   {call: 2 * downWait, probes: 1, answered: true},
		"answers during probe": {call: 2 * probeAfter, probe: time.Hour, probes: 1, answered: true},
		"hung":                 {call: unusedWait, probe: time.Hour, probes: 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var probes atomic.Int32
				err := whileAlive(t.Context(), func(ctx context.Context) error {
					if err := linux.Sleep(ctx, c.call); err != nil {
						return err
					}
					return status.Errorf(status.Held, "in use")
				}, func(ctx context.Context) error {
					probes.Add(1)
					return linux.Sleep(ctx, c.probe)
				})
				<-time.After(unusedWait) // virtual time, in which a late probe would show
				if answered := status.Of(err) == status.Held; answered != c.answered || probes.Load() != c.probes {
					t.Errorf("got %v after %d probes, want answered=%v after %d", err, probes.Load(), c.answered, c.probes)
				}
			})
		})
	}
}
