// This file fetches index pages for a store, which does not hold its lock meanwhile.

package mount

import (
	"runtime"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/chunk/store"
)

// A lookup in tables that the kernel has cached takes less time than waking a reader. Badger maps its
// tables, so only the duration of a lookup tells whether they are cached. After fastLookups in a row
// below slowLookup, an urgent fetch runs on the caller's goroutine.
const (
	slowLookup  = 200 * time.Microsecond
	fastLookups = 8
)

// fetcher holds the queues of the reader goroutines. Each has room for all fetches of the store.
type fetcher struct {
	urgent, bulk chan fetch
	fast         atomic.Int64 // lookups since the last slow one
}

type fetch struct {
	key  []byte
	at   uint64
	done func([]byte, error)
}

// startReaders starts the readers. A goroutine keeps its processor during a page fault, so they
// get only half of the processors.
func (p *Pages) startReaders() {
	p.urgent, p.bulk = make(chan fetch, store.MaxFetches), make(chan fetch, store.MaxFetches)
	for range min(max(runtime.GOMAXPROCS(0)/2, 1), 16) {
		p.wg.Go(p.read)
	}
}

// read performs fetches, the urgent ones first, until both queues are closed and empty.
func (p *Pages) read() {
	for open := true; open; {
		var f fetch
		select {
		case f, open = <-p.urgent:
		default:
			select {
			case f, open = <-p.urgent:
			case f, open = <-p.bulk:
			}
		}
		if open {
			p.perform(f)
		}
	}
	for _, queue := range []chan fetch{p.urgent, p.bulk} {
		for f := range queue {
			p.perform(f)
		}
	}
}

func (p *Pages) perform(f fetch) {
	began := time.Now()
	page, err := p.Get(f.key, f.at)
	if time.Since(began) < slowLookup {
		p.fast.Add(1)
	} else {
		p.fast.Store(0)
	}
	f.done(page, err)
}

// Fetch implements store.Pages.
func (p *Pages) Fetch(key []byte, at uint64, urgent bool, done func([]byte, error)) {
	f, queue := fetch{key, at, done}, p.bulk
	if urgent {
		queue = p.urgent
	}
	if urgent && p.fast.Load() >= fastLookups {
		p.perform(f)
		return
	}
	p.mu.Lock()
	closed := p.closed
	if !closed {
		queue <- f
	}
	p.mu.Unlock()
	if closed {
		done(nil, errClosed)
	}
}
