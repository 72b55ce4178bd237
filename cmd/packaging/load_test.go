package packaging_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/check"
	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/chaos/rig/traffic"
	"github.com/cairnstore/cairn/nbd"
)

// maxPause is the longest that a request may wait during routine work.
const maxPause = 2 * time.Second

// guest runs verified I/O on a volume, and reconnects when its host restarts.
type guest struct {
	traffic.Verified
	volume   string
	measured int64 // the end of the last step, on the history's clock
}

// guests watches the I/O of all guests, step by step.
type guests struct {
	t      *testing.T
	all    []*guest
	report strings.Builder
}

func newGuests(t *testing.T) *guests {
	gs := &guests{t: t}
	t.Cleanup(func() { t.Logf("longest pause of I/O in each step:\n%s", &gs.report) })
	return gs
}

// start begins I/O on a volume that is attached on a machine, on both sides of a chunk boundary.
func (gs *guests) start(m *machine, volume string) {
	dir, err := os.Open(m.dir) // its name may be too long for a socket's address
	must(gs.t, err)
	gs.t.Cleanup(func() { must(gs.t, dir.Close()) })
	socket := strings.Replace(m.path("/var/lib/cairn/host/nbd.sock"), m.dir, fmt.Sprint("/proc/self/fd/", dir.Fd()), 1)
	g := &guest{volume: volume, Verified: traffic.StartVerified(gs.t.Context(), check.NewLoad(check.Config{
		Dial: check.PatientNBD(nbd.UnixURI(volume, socket), limit), Patient: limit,
		Seed: uint64(len(gs.all) + 1), Base: 63 << 20, Blocks: 512, Conns: 1, Depth: 4, Rate: 100,
	}))}
	gs.all = append(gs.all, g)
	gs.awaitAnswer(g)
}

// awaitAnswer waits until a request that is sent from now on has succeeded.
func (gs *guests) awaitAnswer(g *guest) {
	now := g.History().NowNs()
	err := machines.Wait{Timeout: machines.Forever}.Retry(gs.t.Context(), func() error {
		if err := g.Alive(); err != nil {
			return machines.Final(err)
		}
		if _, ok := g.History().FirstAnswer(now); !ok {
			return errors.New("no request has succeeded")
		}
		return nil
	})
	if err != nil {
		gs.t.Fatalf("I/O on volume %s failed: %v", g.volume, err)
	}
}

// step does some work, and checks that no request failed or waited longer than bound.
func (gs *guests) step(name string, bound time.Duration, work func()) {
	began := time.Now()
	gs.t.Logf("step at %s: %s", began.Format(time.TimeOnly), name)
	work()
	for _, g := range gs.all {
		gs.awaitAnswer(g)
	}
	gs.measure(name, bound, began)
}

// measure covers the requests that have completed since it was last called.
func (gs *guests) measure(name string, bound time.Duration, began time.Time) {
	fmt.Fprintf(&gs.report, "%-26s took %3.0f s", name, time.Since(began).Seconds())
	for _, g := range gs.all {
		now := g.History().NowNs()
		pause := g.History().Longest(g.measured, now)
		g.measured = now
		fmt.Fprintf(&gs.report, "   %s %5.2f s", g.volume, pause.Seconds())
		if pause > bound {
			gs.t.Errorf("%s: I/O on volume %s paused for %v, more than %v", name, g.volume, pause, bound)
		}
	}
	gs.report.WriteString("\n")
}

// verify ends the I/O, reads everything back, and checks that one correct disk could have given
// all the answers.
func (gs *guests) verify() {
	began := time.Now()
	for _, g := range gs.all {
		must(gs.t, g.Stop())
		_, err := g.ReadAll(gs.t.Context())
		must(gs.t, err)
	}
	gs.measure("read everything back", maxPause, began)
	ctx, cancel := context.WithTimeout(gs.t.Context(), limit)
	defer cancel()
	for _, g := range gs.all {
		if err := check.Linearizable(ctx, g.History()); err != nil {
			gs.t.Errorf("volume %s: %v", g.volume, err)
		}
	}
}
