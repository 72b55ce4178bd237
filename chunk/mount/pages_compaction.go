// This file starts and stops the compactors of the index pages' Badger database.

package mount

import (
	"errors"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/proto/status"
)

// Badger's compactors poll for work 40 times a second, which costs an idle host more CPU than
// everything else together, and only reopening the database starts or stops them. A database
// therefore runs without compactors until its level 0 is crowded, and drops them again when nothing
// has been saved for a while. A large database keeps them, because its pages are read constantly
// and those reads would have to wait for the reopening.
const (
	crowdedTables = 5   // level 0 tables at which Badger starts to compact
	largeTables   = 128 // about 2 MiB each: the index of a store with tens of GiB
	restAfter     = time.Minute
)

// work saves batches until Close.
func (p *Pages) work() {
	var rest <-chan time.Time
	for {
		select {
		case s, ok := <-p.saves:
			if !ok {
				return
			}
			s.done(p.save(s.at, s.batch))
			rest = time.After(restAfter)
		case <-rest:
			p.rest()
		}
	}
}

func (p *Pages) rest() {
	if free, err := p.free(); err == nil && free >= p.reserve && !p.large() {
		p.reopen(false)
	}
}

func (p *Pages) large() bool { return len(p.tables()) > largeTables }

func (p *Pages) tables() []string {
	tables, _ := filepath.Glob(filepath.Join(p.dir, "db", "*.sst")) // if dir is an invalid pattern, the database is never considered large
	return tables
}

// readAhead prefetches all tables. Badger maps them and would otherwise fault them in one piece at
// a time.
func (p *Pages) readAhead() {
	for _, name := range p.tables() {
		if fd, err := unix.Open(name, unix.O_RDONLY|unix.O_CLOEXEC, 0); err == nil {
			_ = errors.Join(unix.Fadvise(fd, 0, 0, unix.FADV_WILLNEED), unix.Close(fd)) // only a hint
		}
	}
}

// crowded reports whether the database should be reopened with compactors.
func (p *Pages) crowded() bool {
	p.using.RLock()
	defer p.using.RUnlock()
	return p.db == nil || !p.compacts && p.db.Levels()[0].NumTables >= crowdedTables
}

// reopen starts or stops the compactors, unless the database is in use.
func (p *Pages) reopen(compacts bool) {
	if !p.using.TryLock() {
		return
	}
	defer p.using.Unlock()
	if p.db == nil || p.compacts != compacts {
		p.openAgain(compacts)
	}
}

// flush makes the database write its memtable to a table now. Otherwise that happens at shutdown,
// while guests are waiting. Badger does it only on close, so flush reopens the database.
func (p *Pages) flush() {
	p.using.Lock()
	defer p.using.Unlock()
	if free, err := p.free(); err == nil && free >= p.reserve && !p.large() {
		p.openAgain(p.compacts)
	}
}

func (p *Pages) openAgain(compacts bool) {
	if p.inMemory {
		return
	}
	closed := p.closeDB() // on failure the files are left as after a crash
	p.compacts = compacts
	var err error
	if p.db, err = openChecked(p.options()); err != nil {
		p.db, p.openErr = nil, status.Errorf(status.IO, "reopen the index pages: %w", errors.Join(err, closed))
	}
}
