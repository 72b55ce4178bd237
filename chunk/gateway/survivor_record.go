// This file records which volumes may have a client that relies on an earlier writer.

package gateway

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math"
	"os"
	"sync"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/retry"
	"github.com/cairnstore/cairn/proto/ids"
)

// Bindings is the NBD server's record of its clients. It shares the file of the survivors, because a
// release that does not keep it current then drops it.
type Bindings interface {
	json.Marshaler
	json.Unmarshaler
}

// saveWait limits how long a reply waits for the file, because a sick system disk must not stop guests.
const saveWait = time.Second

// AwaitSaved returns once the record of the clients is saved, or the system disk has failed to save it.
func (g *Gateway) AwaitSaved() {
	ctx, cancel := context.WithTimeout(g.ctx, saveWait)
	defer cancel()
	g.survivors.awaitSaved(ctx)
}

// CheckSaved is AwaitSaved with another timeout, and returns an error unless the record is saved.
func (g *Gateway) CheckSaved(timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(g.ctx, timeout)
	defer cancel()
	s := &g.survivors
	s.awaitSaved(ctx)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.failed || ctx.Err() != nil {
		return fmt.Errorf("cannot save %s: free space on its disk, or repair it", s.path)
	}
	return nil
}

// RecordLost reports whether the last process's record has vanished or could not be read.
func (g *Gateway) RecordLost() bool { return g.survivors.unreadable }

// BindingsDropped returns when release 1.2.0, which keeps no bindings, has written the record. Otherwise it is zero.
func (g *Gateway) BindingsDropped() time.Time { return g.survivors.dropped }

// SaveBindings begins to save Config.Bindings.
func (g *Gateway) SaveBindings() {
	g.survivors.mu.Lock()
	defer g.survivors.mu.Unlock()
	g.survivors.saveIf(true)
}

// RecordGeneration returns the generation of the last process's record, and whether the machine has rebooted since.
func (g *Gateway) RecordGeneration() (generation uint64, rebooted bool) {
	return g.survivors.loaded, !g.survivors.sameBoot
}

// AdvanceRecord saves the record under a new generation. The clock keeps that above those which a revert has discarded.
func (g *Gateway) AdvanceRecord(timeout time.Duration) (generation uint64, err error) {
	if err := g.ctx.Err(); err != nil {
		return 0, err
	}
	s := &g.survivors
	s.mu.Lock()
	generation = max(s.generation+1, uint64(max(time.Now().UnixMicro(), 0)))
	s.generation = generation
	s.saveIf(true)
	s.mu.Unlock()
	return generation, g.CheckSaved(timeout)
}

// survivors holds a survival by volume name, until the volume is detached.
type survivors struct {
	path, boot string
	log        *slog.Logger
	retries    *retry.Set      // may be nil
	bindings   Bindings        // may be nil
	inherited  map[string]bool // survivorFile.Lost of the previous process, if there was no reboot since
	unreadable bool            // that file could not be read, so any volume may have a client
	dropped    time.Time       // when it was written, if it had no bindings
	loaded     uint64          // its generation
	sameBoot   bool            // it is from this boot
	marked     bool            // the file of keptSuffix exists; only load and save use this

	mu      sync.Mutex // guards the fields below
	byName  map[string]survival
	epochs  map[string]clientEpoch // outlasts a restart even if the volume is attached elsewhere
	flushed map[string]clientEpoch // the last epoch that a shutdown has ended with a flush
	changed bool                   // since the last save began
	failed  bool                   // the last save has failed
	busy    bool                   // save is running
	saving  chan struct{}          // closed when the save of the last change has ended; nil before the first

	generation uint64
}

// keptSuffix names an empty file beside the record, which tells a vanished record from one that was never saved.
const keptSuffix = ".kept"

// survivorFile is the content of Config.Survivors.
type survivorFile struct {
	Boot string          `json:"boot"`
	Lost map[string]bool `json:"lost"` // by volume that may have a client: whether that has yet to learn of a loss

	Epochs  map[string]clientEpoch `json:"epochs,omitempty"`
	Flushed map[string]clientEpoch `json:"flushed,omitempty"`

	Bindings   Bindings `json:"bindings,omitempty"` // read even after a reboot, which remote clients outlive
	Generation uint64   `json:"generation,omitempty"`
}

// clientEpoch is the last epoch of a volume on this host that may have had a client.
type clientEpoch struct {
	Volume ids.VolumeID `json:"volume"`
	Epoch  ids.Epoch    `json:"epoch"`

	Recovery int64 `json:"recovery,omitempty"` // the time of the last recovery of an origin that the epoch knew
}

func (s *survivors) load(path string, log *slog.Logger) {
	s.path, s.log, s.byName, s.epochs = path, log, map[string]survival{}, map[string]clientEpoch{}
	if s.flushed = map[string]clientEpoch{}; path == "" {
		return
	}
	_, err := os.Stat(path + keptSuffix)
	s.marked = err == nil
	if s.inherited, err = s.read(); err != nil && (s.marked || !errors.Is(err, os.ErrNotExist)) {
		s.unreadable = true
		log.Warn("cannot load the list of volumes with clients; assuming that each volume has one", "err", err)
	}
}

func (s *survivors) read() (lost map[string]bool, err error) {
	if s.boot, err = linux.BootID(); err != nil {
		return nil, err
	}
	b, err := os.ReadFile(s.path)
	if err != nil {
		return nil, err
	}
	var f struct {
		survivorFile
		Bindings json.RawMessage `json:"bindings"`
	}
	if err := json.Unmarshal(b, &f); err != nil {
		return nil, err
	}
	if f.Bindings == nil {
		st, err := os.Stat(s.path)
		if err != nil {
			return nil, err
		}
		s.dropped = st.ModTime()
	} else if s.bindings != nil {
		if err := s.bindings.UnmarshalJSON(f.Bindings); err != nil {
			return nil, err
		}
	}
	maps.Copy(s.flushed, f.Flushed)
	s.loaded, s.generation = f.Generation, f.Generation
	if s.sameBoot = f.Boot == s.boot; s.sameBoot {
		maps.Copy(s.epochs, f.Epochs)
		return f.Lost, nil
	}
	for name, c := range f.Epochs { // for remote clients, whose bindings say which recoveries they know
		if c.Epoch > 0 {
			s.epochs[name] = clientEpoch{c.Volume, c.Epoch, math.MaxInt64}
		}
	}
	return nil, nil
}

func (s *survivors) of(name string) survival {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.byName[name]
}

// update changes a volume's survival. The file follows in the background: see AwaitSaved.
func (s *survivors) update(name string, next func(survival) survival) {
	s.mu.Lock()
	defer s.mu.Unlock()
	was := s.byName[name]
	who := next(was)
	if s.byName[name] = who; who == noClient {
		delete(s.byName, name)
	}
	if who == noClient && was != noClient {
		delete(s.epochs, name)
		delete(s.flushed, name)
	}
	s.saveIf(who != was)
}

// epochOf returns the clientEpoch of v's volume and its flushed epoch, or zero values.
func (s *survivors) epochOf(v *Volume) (last clientEpoch, flushed ids.Epoch) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if c := s.epochs[v.name]; c.Volume == v.id {
		last = c
	}
	if c := s.flushed[v.name]; c.Volume == v.id {
		flushed = c.Epoch
	}
	return last, flushed
}

// passTo notes that the clients of a volume, if it has any, are now those of v.
func (s *survivors) passTo(v *Volume) {
	s.mu.Lock()
	defer s.mu.Unlock()
	was, who := s.epochs[v.name], s.byName[v.name]
	switch {
	case who == localSurvivor && was.Volume == v.id && was.Epoch == 0: // see noteFlushed
	case who == noClient || who == localSurvivor:
		delete(s.epochs, v.name)
	default:
		s.epochs[v.name] = clientEpoch{v.id, v.epoch, v.recoveries.latest.Load()}
	}
	s.saveIf(s.epochs[v.name] != was)
}

// noteFlushed notes that a shutdown has left v's clients no writes to lose. The recovery of an origin
// still concerns them, so a clone keeps a clientEpoch with epoch 0.
func (s *survivors) noteFlushed(v *Volume) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.byName[v.name] != noSurvivor {
		return
	}
	delete(s.byName, v.name)
	s.flushed[v.name] = clientEpoch{Volume: v.id, Epoch: v.epoch}
	if delete(s.epochs, v.name); v.clone {
		s.epochs[v.name] = clientEpoch{v.id, 0, v.recoveries.latest.Load()}
	}
	s.saveIf(true)
}

// saveIf is called with mu held.
func (s *survivors) saveIf(changed bool) {
	if !changed || s.changed || s.path == "" {
		return
	}
	s.changed, s.saving = true, make(chan struct{})
	if !s.busy {
		s.busy = true
		go s.save()
	}
}

func (s *survivors) set(name string, who survival) {
	s.update(name, func(survival) survival { return who })
}

func (s *survivors) raise(name string, who survival) {
	s.update(name, func(was survival) survival { return max(was, who) })
}

func (s *survivors) swap(name string, from, to survival) {
	s.update(name, func(was survival) survival {
		if was == from {
			return to
		}
		return was
	})
}

func (s *survivors) save() {
	for f, done := s.unsaved(); f != nil; f, done = s.unsaved() {
		b, err := json.Marshal(f)
		if err == nil {
			err = linux.Replace(s.path, b)
		}
		if err == nil && !s.marked {
			err = linux.Replace(s.path+keptSuffix, nil)
			s.marked = err == nil
		}
		s.retries.Note(retry.Work{Kind: noteUnsaved, Name: "the list of volumes with clients"}, err)
		s.mu.Lock()
		first := err != nil && !s.failed
		s.failed = err != nil
		s.mu.Unlock()
		if first {
			s.log.Warn("cannot save the list of volumes with clients; retrying", "err", err)
		}
		close(done)
	}
}

// retrySave begins another save if the last one has failed.
func (s *survivors) retrySave() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.saveIf(s.failed)
}

// unsaved returns the next content of the file and the channel that waits for it, or ends the saving.
func (s *survivors) unsaved() (*survivorFile, chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.changed {
		s.busy = false
		return nil, nil
	}
	s.changed = false
	f := &survivorFile{s.boot, map[string]bool{}, maps.Clone(s.epochs), maps.Clone(s.flushed), s.bindings, s.generation}
	for name, who := range s.byName {
		if who != localSurvivor {
			f.Lost[name] = who == affectedSurvivor
		}
	}
	return f, s.saving
}

// awaitSaved waits until the save of the changes so far has ended, or ctx does.
func (s *survivors) awaitSaved(ctx context.Context) {
	s.mu.Lock()
	saving := s.saving
	s.mu.Unlock()
	if saving != nil {
		select {
		case <-saving:
		case <-ctx.Done():
		}
	}
}
