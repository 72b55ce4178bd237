// This file schedules a store's scrubs and saves their progress, and the store's bad blocks, across restarts.

package mount

import (
	"cmp"
	"encoding/json"
	"errors"
	"os"
	"time"

	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/internal/linux"
)

const (
	scrubSaveEvery = 10 * time.Second
	scrubEvery     = 7 * 24 * time.Hour // from the start of one pass to the start of the next
	badSavePace    = 400 << 10          // bytes per second for a list of bad blocks that keeps changing
)

// ScrubState is the persistent state of a store's scrubs.
type ScrubState struct {
	Running  bool   `json:"running"`
	Segment  uint32 `json:"segment"` // where to resume
	Started  int64  `json:"startedUnixNs"`
	Finished int64  `json:"finishedUnixNs"` // end of the last complete pass; 0 if none
	Pace     int64  `json:"bytesPerSecond"`
}

// scrubFile is the content of scrub-N.json.
type scrubFile struct {
	ScrubState
	Bad []byte `json:"badBlocks,omitempty"` // see store.Store.EncodeBad
}

// loadScrub reads the saved scrub state, and returns the bad blocks.
func (s *Store) loadScrub() (bad []byte, _ error) {
	b, err := os.ReadFile(s.cfg.sideFile("scrub") + ".json")
	if errors.Is(err, os.ErrNotExist) {
		s.scrub.Started = time.Now().UnixNano() // the first scrub is due one interval from now
		return nil, nil
	}
	var f scrubFile
	if err != nil || json.Unmarshal(b, &f) != nil { // a damaged file makes a scrub due
		return nil, err
	}
	s.scrub = f.ScrubState
	return f.Bad, nil
}

func (s *Store) saveScrub() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.scrubbed, s.badPause = time.Now(), scrubSaveEvery
	changes := s.BadChanges()
	b, err := json.Marshal(scrubFile{s.scrub, s.EncodeBad()})
	if err != nil || s.scrub == (ScrubState{}) && changes == 0 {
		return err
	}
	if s.scrubErr = linux.Replace(s.cfg.sideFile("scrub")+".json", b); s.scrubErr == nil {
		s.badSaved, s.badPause = changes, min(time.Duration(len(b))*time.Second/badSavePace, scrubSaveEvery)
	}
	return s.scrubErr
}

// ScrubAge returns the time since the last complete pass ended. Before the first pass has ended, it
// returns the time since the running pass began, or since the store was first opened.
func (s *Store) ScrubAge() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	from := s.scrub.Finished
	from = cmp.Or(from, s.scrub.Started)
	return time.Since(time.Unix(0, from))
}

// BeginScrub starts a pass, or changes the rate of the running one.
func (s *Store) BeginScrub(pace int64) error {
	if err := s.scrubFrom(0, pace); err != nil {
		return err
	}
	return s.saveScrub()
}

func (s *Store) scrubFrom(from uint32, pace int64) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.StartScrub(from, pace); err != nil {
		return err
	}
	if from == 0 && !s.scrub.Running {
		s.scrub.Started = time.Now().UnixNano()
	}
	s.scrub.Running, s.scrub.Pace = true, pace
	return nil
}

// Scrubbed returns the progress of the current pass. The first call after a pass has ended records
// its completion.
func (s *Store) Scrubbed() (store.Scrub, ScrubState) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := s.ScrubStatus()
	switch {
	case now.Running:
		s.scrub.Segment = now.Segment
	case s.scrub.Running && now.Passes > 0: // otherwise an earlier process started the pass
		s.scrub.Running, s.scrub.Segment, s.scrub.Finished = false, 0, time.Now().UnixNano()
		s.scrubbed = time.Time{}
	}
	return now, s.scrub
}

// adjustScrub gives a running pass the rate that ends it in time, unless it was given a rate of its own.
func (s *Store) adjustScrub() {
	if s.cfg.ScrubPeriod <= 0 {
		return
	}
	u := s.Usage()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.scrub.Running && s.scrub.Pace == s.cfg.ScrubPace {
		s.SetScrubRate(max(s.cfg.ScrubPace, scrubRate(u, s.ScrubStatus(), s.cfg.ScrubPeriod, time.Since(time.Unix(0, s.scrub.Started)))))
	}
}

// scrubRate returns the bytes per second that end a pass after three quarters of its period. A pass
// that is late runs at most four times as fast as one that is on time.
func scrubRate(u store.Usage, at store.Scrub, period, elapsed time.Duration) int64 {
	goal := period / 4 * 3
	steady := float64(u.UsedBytes) / goal.Seconds()
	ahead := float64(u.RawBytes) * float64(at.Segments-at.Segment) / float64(max(at.Segments, 1))
	left := min(ahead, float64(u.UsedBytes)-float64(at.ReadBytes)) // ReadBytes omits an earlier process's part
	return int64(min(max(left/max(goal-elapsed, time.Second).Seconds(), steady), 4*steady))
}

// stepScrub resumes a pass that the previous process started, and starts a new one when it is due.
// A wrong clock may have put the last one far into the future.
func (s *Store) stepScrub() error {
	now, st := s.Scrubbed()
	s.mu.Lock()
	age := time.Since(s.scrubbed)
	save := s.scrubbed.IsZero() || now.Running && age >= scrubSaveEvery || s.BadChanges() != s.badSaved && age >= s.badPause
	failed := s.scrubErr
	s.mu.Unlock()
	switch {
	case save || failed != nil && age >= time.Second:
		s.adjustScrub()
		return s.saveScrub()
	case now.Running:
	case st.Running:
		return errors.Join(failed, s.scrubFrom(st.Segment, max(st.Pace, 1<<20)))
	case s.cfg.ScrubPace > 0 && (s.ScrubDue() || time.Since(time.Unix(0, st.Started)).Abs() >= cmp.Or(s.cfg.ScrubPeriod, scrubEvery)) && s.Usage().LiveBytes > 0:
		return errors.Join(failed, s.scrubFrom(0, s.cfg.ScrubPace))
	}
	return failed
}
