package soak_test

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"os"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/check"
	"github.com/cairnstore/cairn/chaos/rig/guest"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// These rates limit the test's CPU time, so that it can run next to other suites.
const (
	roundEvery = 30 * time.Second
	loadIOPS   = 10 // of each volume
)

type soak struct {
	*site
	standby  *site
	daemons  []*daemon // of both sites
	follower string    // the only metadata node that is restarted
	round    int
	table    []byte // samples.tsv
}

// Each round creates and deletes objects, and ends with a sample. The cluster then has the same
// number of objects as before, so its daemons must need no more than before.
func TestLongSoak(t *testing.T) {
	testenv.Long(t)
	testkit.NeedQEMU(t)
	length, err := time.ParseDuration(cmp.Or(os.Getenv("CAIRN_SOAK_MINUTES"), "120") + "m")
	if err != nil {
		t.Fatalf("CAIRN_SOAK_MINUTES must be a number: %v", err)
	}
	a, ofA := startSite(t, "a", 3, 6)
	b, ofB := startSite(t, "b", 1, 1)
	s := &soak{site: a, standby: b, daemons: slices.Concat(ofA, ofB)}
	s.retry("place", "policy", "--rebalance", "off") // it would move guests to the hosts that fail
	s.StartSector("guest", slowWriter(), "host-1")
	s.retry("image", "import", "writer", s.Dir+"/guest.raw", "--format", "raw", "--if-not-exists")
	loads := []func(){s.startLoad("db", "host-2"), s.startLoad("secret", "host-3", "--encrypt"), s.startLoad("exposed", "host-6")}
	s.protect()
	if s.follower = "meta-3"; s.Leader() == s.follower {
		s.follower = "meta-2"
	}

	begun, pace := time.Now(), time.NewTicker(roundEvery)
	early := sync.OnceFunc(func() { s.profile("early") })
	for ; !t.Failed() && (time.Since(begun) < length || s.round < minSamples); s.round++ {
		s.churn()
		s.KeepsWriting("guest")
		<-pace.C
		s.sample(time.Since(begun))
		if time.Since(begun) > length/4 {
			early()
		}
	}
	s.profile("late")
	if s.round >= minSamples {
		s.judge()
	}
	for _, stop := range loads {
		stop()
	}
	s.awaitStandby()
}

// startLoad creates a volume, and verifies random I/O on it until stop is called.
func (s *soak) startLoad(name, host string, flags ...string) (stop func()) {
	s.retry(append([]string{"volume", "create", name, "--size", "2M", "--if-not-exists"}, flags...)...)
	load := check.NewLoad(check.Config{Dial: check.NBD(s.retry("volume", "attach", name, "--host", host), nil),
		Seed: 1, Blocks: 512, Depth: 2, Rate: loadIOPS, Ops: 120 * loadIOPS, Patient: 5 * time.Minute})
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() {
		for ctx.Err() == nil {
			ran := load.Run(ctx)
			held, err := load.ReadAll(s.T.Context())
			err = errors.Join(ran, err, check.Linearizable(s.T.Context(), load.History()))
			if err != nil && s.T.Context().Err() == nil {
				s.T.Errorf("volume %s: %v", name, err)
				return
			}
			load.AfterPowerLoss(held) // keeps the history short
		}
	})
	stop = func() { cancel(); wg.Wait() }
	s.T.Cleanup(stop)
	return stop
}

// protect sets up snapshots, backups and drills, and a standby that follows the backups.
func (s *soak) protect() {
	s.retry("repo", "add", "scratch", s.Beside("scratch"), "--hosts", "host-1,host-2", "--no-encrypt", "--if-not-exists")
	s.retry("repo", "add", "offsite", s.Beside("offsite"), "--hosts", "all", "--no-encrypt", "--if-not-exists")
	s.retry("protect", "set", "local", "--volume", "secret,exposed", "--vm", "guest", "--every", "1m", "--keep", "last=2")
	s.retry("protect", "set", "prod", "--volume", "db", "--every", "1m", "--to", "offsite", "--keep-backups", "last=3", "--drill", "5m")
	s.retry("protect", "run", "prod")
	s.standby.retry("repo", "add", "offsite", s.Beside("offsite"), "--hosts", "all", "--no-encrypt", "--if-not-exists", "--read-only")
	s.standby.retry("protect", "set", "dr", "--from", "offsite", "--all", "--every", "30s", "--keep", "last=3")
}

// awaitStandby requires that the schedules alone bring the last writes to the standby.
func (s *soak) awaitStandby() {
	want, seen := s.Image("db"), ""
	for range 5 { // older backups may be on their way
		testkit.UntilFinding(s.T, "the standby has a new recovery point", func() bool {
			all := testkit.Decode[[]health.Standby](s.T, s.standby.retry("standby", "ls", "-o", "json"))
			if len(all) == 0 || all[0].Point == nil || all[0].Point.Name == seen {
				return false
			}
			seen = all[0].Point.Name
			return true
		})
		if bytes.Equal(s.standby.Image("db@"+seen), want) {
			return
		}
	}
	s.T.Errorf("the standby's recovery point %s differs from the volume", seen)
}

// slowWriter is a guest.Writer that waits for nine timer ticks instead of one, because the BIOS
// spins during each request.
func slowWriter() guest.Sector {
	wait := []byte{0xf4, 0xb4, 0x42} // hlt; mov ah,READ
	call := []byte{0xe8, byte(len(guest.Writer) - bytes.Index(guest.Writer, wait) - len(wait)), 0}
	return slices.Concat(bytes.Replace(guest.Writer, wait, call, 1), bytes.Repeat(wait, 9), []byte{0xc3}) // ret
}
