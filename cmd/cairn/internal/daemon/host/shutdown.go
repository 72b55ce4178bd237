package host

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
)

// A stopping host first checks, while it still serves its guests, whether other hosts are stopping
// too. If they are, it waits until they have disconnected from its stores, so that none of them
// loses a replica during its own shutdown. Otherwise it does not wait, because its guests are
// blocked until the next daemon process is up.

const (
	stopEvery  = 200 * time.Millisecond
	stopAsks   = 5 // the other hosts may get their signal a little later
	stopAnswer = time.Second

	prepareWait = 5 * time.Second
	stepReserve = 5 * time.Second // of closeWait, for each later step of drain
	stalledWait = 2 * time.Second // a gateway excludes a hung replica sooner, if it can
)

// prepareStores does work in advance, while the host still serves, that would otherwise delay the
// restart and block the guests.
func (h *Host) prepareStores() {
	ctx, cancel := context.WithTimeout(context.Background(), prepareWait)
	defer cancel()
	var wg sync.WaitGroup
	for _, s := range h.stores {
		wg.Go(func() { s.Prepare(ctx) })
	}
	wg.Wait()
}

// closeGateway completes the clients' requests and flushes the volumes.
func (h *Host) closeGateway() error { return h.drain(h.nbd.Close, h.gw.Close) }

// drain runs steps that wait for requests. If a disk has stalled or is not open yet, each gets little time: the guests of all
// other disks are blocked meanwhile, and clients repeat their requests with the next process. No step can use up the
// time of a later one, so the requests of an unavailable volume do not keep the other volumes from being flushed.
func (h *Host) drain(steps ...func(context.Context) error) (err error) {
	last := time.Now().Add(closeWait)
	for i, step := range steps {
		end := last.Add(-time.Duration(len(steps)-1-i) * stepReserve)
		if h.starting() || slices.ContainsFunc(h.inUse.all(), func(s *hostStore) bool { return h.timing.oldest(s.Store) >= h.timing.startStall }) {
			end = time.Now().Add(stalledWait)
		}
		ctx, cancel := context.WithDeadline(context.Background(), end)
		err = errors.Join(err, step(ctx))
		cancel()
	}
	return err
}

// othersStop reports whether other hosts are stopping too. It returns true if that cannot be
// determined.
func (h *Host) othersStop() bool {
	if h.gw == nil {
		return false // it has not started serving
	}
	return stopTogether(func() ([]string, error) {
		ctx, cancel := context.WithTimeout(context.Background(), stopAnswer)
		defer cancel()
		rep, err := h.meta.Renew(ctx, &pb.RenewRequest{Host: h.cfg.Name, Session: h.gw.Session(), Stopping: true})
		return rep.GetStopping(), err
	}, func() { time.Sleep(stopEvery) })
}

// stopTogether polls for the list of stopping hosts, which includes the caller.
func stopTogether(ask func() ([]string, error), tick func()) bool {
	for n := range stopAsks {
		if n > 0 {
			tick()
		}
		if names, err := ask(); err != nil || len(names) != 1 {
			return true
		}
	}
	return false
}
