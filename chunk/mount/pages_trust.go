// This file remembers across processes whether the index pages may be damaged. Its counters are the
// lengths of files, which can change on a full file system.

package mount

import (
	"errors"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/cairnstore/cairn/proto/status"
)

const (
	// doubtFile counts the consecutive processes that loaded only a part of the pages, and died within
	// survivalTime. Damage that the load did not touch may have killed them.
	doubtFile    = "doubts"
	maxDoubts    = 8
	survivalTime = time.Minute
)

var errDistrusted = status.Errorf(status.Corrupt, "the index pages may be damaged, and have to be read completely")

// trust is the state behind doubtFile.
type trust struct {
	trustMu  sync.Mutex  // guards the fields below
	damaged  bool        // Distrust was called
	survival *time.Timer // runs while this process counts as a doubt
}

// count adds 1 to the counter in a file. It returns the result, or 0 on error.
func (p *Pages) count(name string) int64 {
	n := p.counted(name) + 1
	if p.setCount(name, n) != nil {
		return 0
	}
	return n
}

func (p *Pages) counted(name string) int64 {
	st, err := os.Stat(filepath.Join(p.dir, name))
	if err != nil {
		return 0
	}
	return st.Size()
}

func (p *Pages) setCount(name string, n int64) error {
	if p.counted(name) == n {
		return nil
	}
	f, err := os.OpenFile(filepath.Join(p.dir, name), os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	return errors.Join(f.Truncate(n), f.Close())
}

// resetTries resets the count of attempts to open the database.
func (p *Pages) resetTries() error { return p.setCount(ownerFile, 0) }

// Distrust implements store.Pages.
func (p *Pages) Distrust() {
	p.trustMu.Lock()
	defer p.trustMu.Unlock()
	p.damaged = true
	_ = p.setCount(doubtFile, maxDoubts) // otherwise the next process finds the damage again
}

func (p *Pages) distrusted() bool {
	p.trustMu.Lock()
	defer p.trustMu.Unlock()
	return p.damaged || p.counted(doubtFile) >= maxDoubts
}

// loadedPart counts this process as a doubt until it has survived.
func (p *Pages) loadedPart() error {
	p.trustMu.Lock()
	defer p.trustMu.Unlock()
	if p.survival == nil {
		p.count(doubtFile)
		p.survival = time.AfterFunc(survivalTime, func() { _ = p.survived() }) // a doubt that stays only slows down a later start
	}
	return p.resetTries()
}

// survived withdraws the doubts, unless there is known damage.
func (p *Pages) survived() error {
	p.trustMu.Lock()
	defer p.trustMu.Unlock()
	if p.survival == nil {
		return nil
	}
	p.survival.Stop()
	if p.survival = nil; p.damaged {
		return nil
	}
	return p.setCount(doubtFile, 0)
}

// resetMarks records that all pages have been read or discarded.
func (p *Pages) resetMarks() error {
	p.trustMu.Lock()
	defer p.trustMu.Unlock()
	p.damaged = false
	return errors.Join(p.setCount(doubtFile, 0), p.resetTries())
}
