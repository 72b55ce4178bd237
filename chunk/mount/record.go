// Package mount opens a host's stores and manages the files that accompany them.
//
// A [Store] is a store in a file or on a device, together with its scrub progress, a record of how
// far its log has advanced, and below format 6 its index pages ([Pages], in Badger). The record detects an
// older copy of the store that was put in its place. The caller must give such a store a new
// incarnation. The package also probes and creates stores, schedules scrubs, and remembers which
// path held which store ([Inventory]).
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
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// sighting is the last observed state of a store.
type sighting struct {
	store       ids.StoreID
	incarnation ids.Incarnation
	boot        string // see store.Store.Boot; ≤ 64 bytes
	store.Position
}

// A record file has two 4 KiB slots that are written alternately, so that one of them is intact
// after a power loss.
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

// record is one store's record file, open for writing.
type record struct {
	f *os.File

	mu   sync.Mutex // guards the fields below, and writes to f
	seq  uint64
	seen sighting
	had  bool
}

// openRecord opens the record at path, creating it if necessary.
func openRecord(path string) (*record, error) {
	_, serr := os.Stat(path)
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, fmt.Errorf("open the record of a store: %w", err)
	}
	r := &record{f: f}
	if errors.Is(serr, os.ErrNotExist) {
		if err := linux.SyncName(path); err != nil {
			return nil, errors.Join(fmt.Errorf("create the record of a store: %w", err), f.Close())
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

// newest decodes the newer intact slot of a record. seq is 0 if neither is intact.
func newest(b []byte) (seq uint64, seen sighting) {
	for slot := range slices.Chunk(b, slotBytes) {
		if n, s, ok := decode(slot); ok && n > seq {
			seq, seen = n, s
		}
	}
	return seq, seen
}

// doubted is recorded as the incarnation of a store that may be an older copy. No real incarnation
// reaches it, so older releases also treat the store as suspect.
const doubted = ^ids.Incarnation(0)

// rollbackReason returns why a store that was just opened may be an older copy of itself. It
// returns "" if the store matches the record and has everything that was recorded. keeps is Store.Keeps.
func (r *record) rollbackReason(now sighting, keeps func(boot string) bool) string {
	switch s := r.seen; {
	case !r.had || s.store != now.store:
		return "this host has not seen it before"
	case s.incarnation == doubted:
		return "it was already suspected when it was last opened"
	case now.incarnation < s.incarnation:
		return fmt.Sprintf("it is incarnation %d and was %d", now.incarnation, s.incarnation)
	case now.Opening <= s.Opening:
		return fmt.Sprintf("its open count is %d, but %d was already recorded", now.Opening, s.Opening)
	case now.Recovered < s.Durable:
		return fmt.Sprintf("its log ends at %d and was durable up to %d", now.Recovered, s.Durable)
	case keeps(s.boot) && now.Recovered < s.Written:
		return fmt.Sprintf("its log ends at %d and was written up to %d, and the machine has not rebooted since", now.Recovered, s.Written)
	}
	return ""
}

// save records the store's current state. If durable is false, a power loss may bring back an older
// record, which only makes the check less strict.
func (r *record) save(s sighting, durable bool) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.write(s, durable)
}

// advance records how far the log has been written, if p is from the same opening as the last saved
// state.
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

// last returns the last saved state.
func (r *record) last() sighting {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.seen
}

func (r *record) write(s sighting, durable bool) error {
	if len(s.boot) > maxBoot {
		return status.Errorf(status.Invalid, "the boot ID has %d bytes; the maximum is %d", len(s.boot), maxBoot)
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
