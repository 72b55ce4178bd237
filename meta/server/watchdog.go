// This file stops a node whose raft has ended or whose commits hang.

package server

import (
	"errors"
	"sync"

	"github.com/hashicorp/raft"
	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/internal/allowance"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/status"
)

// flight counts the watchdog ticks that each pending command has waited. It counts ticks rather
// than time, because a process that was suspended has not hung.
type flight struct {
	mu   sync.Mutex // guards both below
	next uint64
	age  map[uint64]int
}

// begin registers a command. The returned function unregisters it.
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

// tick ages all pending commands and returns the greatest age.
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

// hungTicks is 10 s of watchdog ticks. A leader has a hung disk if a command takes that much longer
// than the disks' latency explains. Raft would keep it as leader indefinitely (hashicorp/raft issue
// 503), because its heartbeats continue.
const hungTicks = 20

// watchdog stops the node when raft has ended or a command hangs. It must not wait for the disk.
func (s *Server) watchdog() {
	for linux.Sleep(s.ctx, s.cfg.tick) == nil {
		r := s.raft.Load()
		if s.flight.tick() >= hungTicks+int(s.diskPatience()/s.cfg.tick) && r.State() == raft.Leader && !s.peersFull() {
			s.fail(status.Errorf(status.IO, "a metadata command has hung for %v on the leader: check the disk of %s", hungTicks*s.cfg.tick, s.dir.path))
			return
		}
		if r.State() == raft.Shutdown && s.ctx.Err() == nil {
			s.fail(s.ended())
			return
		}
	}
}

// keepFiles preallocates disk space and keeps the node's record up to date.
func (s *Server) keepFiles() {
	var short error
	for r := s.raft.Load(); linux.Sleep(s.ctx, s.cfg.tick) == nil && r.State() != raft.Shutdown; {
		was := short
		if short = allowance.CheckDescriptors(); short != nil {
			if was == nil {
				s.log.Error("this node stores no commands until its limit of open files is raised", "err", short)
			}
			continue
		}
		err := s.preallocate()
		if s.cfg.Retries.Note(notePreallocate, err); err != nil {
			s.log.Warn("cannot preallocate space on the metadata disk", "err", err)
		}
		if err := s.saveRecords(); err != nil && !errors.Is(err, unix.ENOSPC) && !allowance.OutOfDescriptors(err) { // those may pass
			s.fail(err)
			return
		}
	}
}

// ended returns the reason why raft has shut down.
func (s *Server) ended() error {
	if role(s.servers(), s.id) != "none" {
		return status.Errorf(status.Shutdown, "raft has shut down: its log in %s cannot be written", s.dir.path)
	}
	s.dir.mu.Lock()
	defer s.dir.mu.Unlock()
	s.dir.rec.Removed = true
	return errors.Join(status.Errorf(status.Shutdown, "this node was removed from the metadata cluster"), s.dir.save())
}
