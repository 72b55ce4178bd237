package mount

import (
	"errors"
	"path/filepath"
	"time"

	"github.com/dgraph-io/badger/v4"
	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/proto/status"
)

// Badger's compactors look for work 40 times a second, which costs an idle host more than all
// else together, and only opening starts or stops them. So a database has none until its level
// 0 is crowded, and none again when nothing has been saved for a while. A large one keeps
// them: its pages are read all the time, and would wait for the opening.
const (
	crowdedTables = 5   // in level 0, at which Badger begins to compact
	largeTables   = 128 // of about 2 MiB: the index of a store with some tens of GiB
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
	tables, _ := filepath.Glob(filepath.Join(p.dir, "db", "*.sst")) // a name that is no pattern has none, until it is crowded
	return tables
}

// readAhead asks for all tables at once: Badger maps them, and would wait for piece after piece.
func (p *Pages) readAhead() {
	for _, name := range p.tables() {
		if fd, err := unix.Open(name, unix.O_RDONLY|unix.O_CLOEXEC, 0); err == nil {
			_ = errors.Join(unix.Fadvise(fd, 0, 0, unix.FADV_WILLNEED), unix.Close(fd)) // only a hint
		}
	}
}

// crowded reports whether the database is to be opened anew, with compactors.
func (p *Pages) crowded() bool {
	p.using.RLock()
	defer p.using.RUnlock()
	return p.db == nil || !p.compacts && p.db.Levels()[0].NumTables >= crowdedTables
}

// reopen starts or stops the compactors, unless somebody reads just now.
func (p *Pages) reopen(compacts bool) {
	if !p.using.TryLock() {
		return
	}
	defer p.using.Unlock()
	if p.db == nil || p.compacts != compacts {
		p.openAgain(compacts)
	}
}

// flush has the database write what it holds in memory into a table now. Closing does that
// otherwise, when guests wait for it; nothing but closing makes Badger do it.
func (p *Pages) flush() {
	p.using.Lock()
	defer p.using.Unlock()
	if free, err := p.free(); err == nil && free >= p.reserve && !p.large() {
		p.openAgain(p.compacts)
	}
}

func (p *Pages) openAgain(compacts bool) {
	if p.poor {
		return
	}
	closed := p.closeDB() // its files are as after a crash then
	p.compacts = compacts
	var err error
	if p.db, err = badger.OpenManaged(p.options()); err != nil {
		p.db, p.why = nil, status.Errorf(status.IO, "open the index pages again: %w", errors.Join(err, closed))
	}
}
