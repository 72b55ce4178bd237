// This file keeps the generation of the record of NBD clients in the metadata, which notices if the
// system disk returns to a snapshot (meta/state/client_marks.go).

package host

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	clientMarkRetry = 500 * time.Millisecond
	ownWitnessWait  = 3 * time.Second // before the stores of other hosts are asked
)

// clientMarks sends a host's marks, one at a time. A host that does not listen on TCP has none.
type clientMarks struct {
	h      *Host
	wanted atomic.Pointer[chan struct{}] // closed when a mark that begins from now on has been answered
	wake   chan struct{}                 // capacity 1

	unvouched sync.Once // a store that is refused tries again, which must not undo --forget-clients

	// These belong to the sender, and are the fields of pb.MarkClients.
	known    uint64
	rebooted bool
}

// startMarks checks the record that the host has loaded. replaced means that it was unreadable, and that its copy in memory stands in.
func (h *Host) startMarks(ctx context.Context, replaced bool) error {
	if h.cfg.NBDTCP == nil {
		return nil
	}
	m := &clientMarks{h: h, wake: make(chan struct{}, 1)}
	m.wanted.Store(new(make(chan struct{})))
	generation, rebooted := h.gw.RecordGeneration()
	if m.known, m.rebooted = generation, rebooted; replaced {
		m.known, m.rebooted = state.ClientsLost-1, false
	} else if h.stateVersion.Load() >= state.RevertFormat { // before the generation can rise
		if err := m.send(ctx, generation); err != nil && !errors.Is(err, status.Conflict) {
			return err
		}
	}
	h.marks = m
	m.ask()
	h.background(m.run)
	return nil
}

// ask requests a mark that covers all clients so far.
func (m *clientMarks) ask() (answered <-chan struct{}) {
	answered = *m.wanted.Load()
	select {
	case m.wake <- struct{}{}:
	default:
	}
	return answered
}

// await returns once the metadata has a mark for a new client, and a store would notice if the metadata lost that.
func (m *clientMarks) await(ctx context.Context) error {
	select {
	case <-m.ask():
	case <-ctx.Done():
		return errors.New("the metadata has not recorded it: see `cairn status`")
	}
	own, cancel := context.WithTimeout(ctx, ownWitnessWait) // these stores register before the host serves again
	defer cancel()
	if m.h.records.await(own, 0) == nil {
		return nil
	}
	for {
		err := m.h.meta.Witness(ctx)
		if errors.Is(err, client.ErrNoWitness) {
			err = m.witnessEmptyVolume(ctx)
		}
		if err == nil {
			return nil
		} else if linux.Sleep(ctx, clientMarkRetry) != nil {
			return fmt.Errorf("no store has recorded it (%w): see `cairn status`", err)
		}
	}
}

// witnessEmptyVolume gives this host's stores the record of an attached volume, in a cluster that has no data yet.
func (m *clientMarks) witnessEmptyVolume(ctx context.Context) error {
	for _, v := range m.h.gw.Volumes() {
		for _, s := range m.h.inUse.all() {
			if s.pace() != paceHung {
				s.AddVolume(v.ID())
			}
		}
		if m.h.records.await(ctx, 0) == nil {
			return nil
		}
	}
	return client.ErrNoWitness
}

func (m *clientMarks) heard(rep *pb.RenewReply) {
	if m != nil && rep.MarkClients {
		m.ask()
	}
}

func (m *clientMarks) run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-m.wake:
		}
		answered := m.wanted.Swap(new(make(chan struct{})))
		for !m.advance(ctx) {
			if linux.Sleep(ctx, clientMarkRetry) != nil {
				return
			}
		}
		close(*answered)
	}
}

// advance saves the record under a new generation, and marks that. The gateway reports a failure of the
// system disk, and `cairn status` one of the metadata.
func (m *clientMarks) advance(ctx context.Context) bool {
	if m.h.stateVersion.Load() < state.RevertFormat {
		return false
	}
	generation, err := m.h.gw.AdvanceRecord(time.Minute)
	if err != nil {
		return false
	}
	if err = m.send(ctx, generation); err == nil {
		m.known = generation
	} else {
		m.known = max(m.known, generation) // it may have been applied
	}
	return err == nil
}

func (m *clientMarks) send(ctx context.Context, generation uint64) error {
	op := &pb.MarkClients{Host: m.h.cfg.Name, Generation: generation, Known: m.known, Rebooted: m.rebooted}
	_, err := m.h.meta.Do(ctx, &pb.Command{Op: &pb.Command_MarkClients{MarkClients: op}})
	if errors.Is(err, status.Conflict) {
		m.h.log.Warn("refusing NBD clients over TCP until `cairn volume attach --forget-clients`", "why", err)
		m.h.bindings.Lose()
		m.known = state.ClientsLost
	}
	m.rebooted = m.rebooted && err != nil
	return err
}
