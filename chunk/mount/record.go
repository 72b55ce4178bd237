// Package mount opens one of a host's chunk stores (Store): a file or a device, and what
// is kept beside it: its index pages (Pages), how far its scrubs are, and how far the store
// had come, so that an older copy put in its place is recognised.
//
// Duty: probing, making and opening; which path had which store (Inventory); store.Pages over Badger; the record, and the verdict on a store
// that was just opened; scrubs in time. Layer: F3. What may be an older copy is given another
// incarnation by its caller.
package mount

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"sync"

	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/linux"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// sighting is what was last seen of a store.
type sighting struct {
	store       ids.StoreID
	incarnation ids.Incarnation
	boot        string // of the system, ≤ 64 bytes
	store.Position
}

// The record: two slots of 4 KiB that are written in turn, so that one of them
// is whole whenever the power goes.
//
//	 0       8     16      32            40        44        52       60       68      …    4092
//	+-------+-----+-------+-------------+---------+---------+--------+-----------+------+---+-----+
//	| magic | seq | store | incarnation | opening | durable | written|boot length| boot | 0 | crc |
//	+-------+-----+-------+-------------+---------+---------+--------+-----------+------+---+-----+
const (
	magic     = "CAIRNSE1"
	slotBytes = 4096
	maxBoot   = 64
)

var le = binary.LittleEndian

// record is one store's record, open for writing.
type record struct {
	f *os.File

	mu   sync.Mutex // guards the fields below, and writes to f
	seq  uint64
	seen sighting
	had  bool
}

// openRecord opens the record at path, made if it is missing.
func openRecord(path string) (*record, error) {
	_, serr := os.Stat(path)
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, fmt.Errorf("open the record of a store: %w", err)
	}
	r := &record{f: f}
	if errors.Is(serr, os.ErrNotExist) {
		if err := linux.SyncName(path); err != nil {
			return nil, errors.Join(fmt.Errorf("make the record of a store: %w", err), f.Close())
		}
	}
	b := make([]byte, 2*slotBytes)
	if n, err := f.ReadAt(b, 0); err != nil && n < len(b) && !errors.Is(err, io.EOF) {
		return nil, errors.Join(fmt.Errorf("read the record of a store: %w", err), f.Close())
	}
	r.seq, r.seen = newest(b)
	r.had = r.seq > 0
	return r, nil
}

// newest decodes the newer intact slot of a record; seq 0: there is none.
func newest(b []byte) (seq uint64, seen sighting) {
	for slot := range slices.Chunk(b, slotBytes) {
		if n, s, ok := decode(slot); ok && n > seq {
			seq, seen = n, s
		}
	}
	return seq, seen
}

// doubted stands for the incarnation of a store that may be an older copy. No store reaches
// it, so older programs doubt the store too.
const doubted = ^ids.Incarnation(0)

// judge says why a store that was just opened may be an older copy of itself;
// "": it is the one that was seen, with everything that was seen of it.
func (r *record) judge(now sighting) string {
	switch s := r.seen; {
	case !r.had || s.store != now.store:
		return "this host has not seen it before"
	case s.incarnation == doubted:
		return "it was taken for one at its last opening"
	case now.incarnation < s.incarnation:
		return fmt.Sprintf("it is incarnation %d and was %d", now.incarnation, s.incarnation)
	case now.Opening <= s.Opening:
		return fmt.Sprintf("this is its opening %d and %d was seen", now.Opening, s.Opening)
	case now.Recovered < s.Durable:
		return fmt.Sprintf("its log ends at %d and was durable up to %d", now.Recovered, s.Durable)
	case now.boot == s.boot && now.Recovered < s.Written:
		return fmt.Sprintf("its log ends at %d and was written up to %d, and the system has not stopped since", now.Recovered, s.Written)
	}
	return ""
}

// save records what is seen now. durable makes it survive a power loss; without
// that an older record may be found then, which demands less.
func (r *record) save(s sighting, durable bool) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.write(s, durable)
}

// advance records how far the log of the opening that was saved last has come since.
func (r *record) advance(p store.Position) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	s := r.seen
	if s.Opening != p.Opening || p.Written <= s.Written {
		return nil
	}
	s.Written = p.Written
	return r.write(s, false)
}

// last is what was saved last.
func (r *record) last() sighting {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.seen
}

func (r *record) write(s sighting, durable bool) error {
	if len(s.boot) > maxBoot {
		return status.Errorf(status.Invalid, "a boot id of %d bytes: at most %d are possible", len(s.boot), maxBoot)
	}
	if r.had && r.seen == s && !durable {
		return nil
	}
	r.seq++
	if _, err := r.f.WriteAt(encode(r.seq, s), int64(r.seq%2)*slotBytes); err != nil {
		return fmt.Errorf("write the record of store %s: %w", s.store.Short(), err)
	}
	if durable {
		if err := r.f.Sync(); err != nil {
			return fmt.Errorf("sync the record of store %s: %w", s.store.Short(), err)
		}
	}
	r.seen, r.had = s, true
	return nil
}

func (r *record) close() error { return r.f.Close() }

func encode(seq uint64, s sighting) []byte {
	b := make([]byte, 0, slotBytes)
	b = append(b, magic...)
	b = le.AppendUint64(b, seq)
	b = append(b, s.store[:]...)
	b = le.AppendUint64(b, uint64(s.incarnation))
	b = le.AppendUint32(b, s.Opening)
	b = le.AppendUint64(b, s.Durable)
	b = le.AppendUint64(b, s.Written)
	b = le.AppendUint32(b, uint32(len(s.boot)))
	b = append(b, s.boot...)
	b = b[:slotBytes]
	le.PutUint32(b[slotBytes-4:], wire.Checksum(b[:slotBytes-4]))
	return b
}

func decode(b []byte) (seq uint64, s sighting, ok bool) {
	if len(b) != slotBytes || string(b[:8]) != magic || le.Uint32(b[slotBytes-4:]) != wire.Checksum(b[:slotBytes-4]) {
		return 0, s, false
	}
	n := le.Uint32(b[60:])
	if n > maxBoot {
		return 0, s, false
	}
	copy(s.store[:], b[16:32])
	s.incarnation, s.Opening = ids.Incarnation(le.Uint64(b[32:])), le.Uint32(b[40:])
	s.Durable, s.Written = le.Uint64(b[44:]), le.Uint64(b[52:])
	s.boot = string(b[64 : 64+n])
	return le.Uint64(b[8:]), s, true
}
