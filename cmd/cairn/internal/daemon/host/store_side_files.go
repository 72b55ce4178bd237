// This file updates a store's files in the host's directory. Neither guests nor compaction wait for that.

package host

import (
	"fmt"
	"sync/atomic"
	"time"
)

// sideFiles is the state of those updates.
type sideFiles struct {
	began  atomic.Pointer[time.Time] // nil unless one is in progress
	failed atomic.Pointer[error]     // nil unless the last one has failed
}

// recordStore starts an update, unless the last one has not ended.
func (h *Host) recordStore(s *hostStore) {
	f := &s.sideFiles
	if f.began.Load() != nil || !s.visitors.TryRLock() {
		return
	}
	f.began.Store(new(time.Now()))
	go func() {
		defer s.visitors.RUnlock()
		defer f.began.Store(nil)
		if err := s.Record(); err == nil {
			f.failed.Store(nil)
		} else if f.failed.Swap(&err) == nil {
			h.log.Warn("cannot update a store's files in the host's directory", "store", s.ID().Short(), "err", err)
		}
	}()
}

// problem returns why the files are out of date, or "". An update that has taken longer than most counts as a reason.
func (f *sideFiles) problem(most time.Duration) string {
	if began := f.began.Load(); began != nil && time.Since(*began) >= most {
		return fmt.Sprintf("a write has not ended after %v", most)
	}
	if err := f.failed.Load(); err != nil {
		return (*err).Error()
	}
	return ""
}
