// Package identity records how far a store's log has advanced, to detect an older copy that was put
// in its place. It leaves the work to chunk/mount.
//
// Deprecated: Use [mount.Open], which keeps and checks the record.
package identity

import (
	"cmp"

	"github.com/cairnstore/cairn/chunk/mount"
	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/proto/ids"
)

// Seen is the observed state of a store.
type Seen struct {
	Store       ids.StoreID
	Incarnation ids.Incarnation
	Boot        string // the machine's boot ID; ≤ 64 bytes
	store.Position
}

func (s Seen) position() store.Position {
	//lint:ignore SA1019 this package's callers know only the former name
	s.Opening = cmp.Or(s.Life, s.Opening)
	return s.Position
}

// Record is one store's record, open for writing.
type Record struct{ file mount.PositionRecord }

// Open opens the record at path, creating it if necessary.
func Open(path string) (*Record, error) {
	r := &Record{}
	if err := r.file.Open(path); err != nil {
		return nil, err
	}
	return r, nil
}

// Judge returns why a store that was just opened may be an older copy of itself, or "". first means
// that the store is new to the cluster.
func (r *Record) Judge(now Seen, first bool) string {
	if first {
		return ""
	}
	return r.file.Judge(now.Store, now.Incarnation, now.Boot, now.position())
}

// Save records a store's state. With durable, the record survives a power loss.
func (r *Record) Save(s Seen, durable bool) error {
	return r.file.Save(s.Store, s.Incarnation, s.Boot, s.position(), durable)
}

// Close closes the record.
func (r *Record) Close() error { return r.file.Close() }
