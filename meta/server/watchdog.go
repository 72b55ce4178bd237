package server

import (
	"errors"
	"slices"
	"sync"

	"github.com/hashicorp/raft"
	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/proto/linux"
	"github.com/cairnstore/cairn/proto/status"
)

// flight counts how many ticks of the watchdog each command in raft has seen.
// Ticks, not time: a process that was stopped for a while has not hung.
type flight struct {
	mu   sync.Mutex // guards both below
	next uint64
	age  map[uint64]int
}

// begin notes a command; the returned function ends it.
func (f *flight) begin() func() {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.age == nil {
		f.age = map[uint64]int{}
	}
	f.next++
	id := f.next
	f.age[id] = 0
	return func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		delete(f.age, id)
	}
}

// tick ages all and returns the oldest age.
func (f *flight) tick() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	oldest := 0
	for id := range f.age {
		f.age[id]++
		oldest = max(oldest, f.age[id])
	}
	return oldest
}

// hungTicks of the watchdog are 10 s: a leader whose command takes that much longer
// than the disks' latency explains has a hung disk. raft would keep it leader
// indefinitely (issue 503), since its heartbeats go on.
const hungTicks = 20

// watchdog ends the node when raft has ended or a command hangs, and remembers
// when a node without a memory has caught up.
func (s *Server) watchdog() {
	for linux.Sleep(s.ctx, s.cfg.tick) == nil {
		r := s.raft.Load()
		if s.flight.tick() >= hungTicks+int(s.diskPatience()/s.cfg.tick) && r.State() == raft.Leader && !s.full() {
			s.fail(status.Errorf(status.IO, "a metadata command has hung for %v on the leader: is its disk %s well?", hungTicks*s.cfg.tick, s.dir.path))
			return
		}
		if r.State() == raft.Shutdown && s.ctx.Err() == nil {
			s.fail(s.ended())
			return
		}
		if err := s.preallocate(); err != nil {
			s.log.Warn("for a disk that is full", "err", err)
		}
		if err := s.saveMembers(); err != nil {
			s.log.Warn("the list of metadata nodes is not saved", "err", err)
		}
		if err := s.remember(r); err != nil {
			s.fail(err)
			return
		}
	}
}

// ended says why raft has ended.
func (s *Server) ended() error {
	if role(s.servers(), s.id) != "none" {
		return status.Errorf(status.Shutdown, "raft has ended: its log in %s cannot be written", s.dir.path)
	}
	s.dir.mu.Lock()
	defer s.dir.mu.Unlock()
	s.dir.rec.Removed = true
	return errors.Join(status.Errorf(status.Shutdown, "this node was removed from the metadata cluster"), s.dir.save())
}

// remember keeps the record up to date: that there is a log by now, that the
// node has caught up, and who the others are.
func (s *Server) remember(r *raft.Raft) error {
	d := s.dir
	d.mu.Lock()
	defer d.mu.Unlock()
	rec, was, changed := &d.rec, d.rec, false
	if rec.JoinID != "" && !rec.Added && r.LastIndex() > 0 {
		rec.Added, changed = true, true
	}
	if need := rec.NeedIndex; need > 0 && r.AppliedIndex() >= need {
		rec.NeedIndex, changed = 0, true
		s.log.Info("caught up with the metadata cluster: this node votes again", "index", need)
	}
	if ps := s.members(); role(s.servers(), s.id) != "none" && !slices.Equal(ps, rec.Members) {
		rec.Members, changed = ps, true
		s.known.Store(&ps)
	}
	if !changed {
		return nil
	}
	err := d.save()
	if errors.Is(err, unix.ENOSPC) { // at the next tick, then
		*rec = was
		return nil
	}
	return err
}
