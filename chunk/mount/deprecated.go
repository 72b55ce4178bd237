package mount

import (
	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/proto/ids"
)

// PositionRecord gives the deprecated package chunk/server/identity access to a store's record.
// Other callers leave the record to [Open].
type PositionRecord struct{ r *record }

// Open opens the record at path, creating it if necessary.
func (p *PositionRecord) Open(path string) (err error) {
	p.r, err = openRecord(path)
	return err
}

// Judge returns why a store that was just opened may be an older copy of itself, or "".
func (p *PositionRecord) Judge(id ids.StoreID, incarnation ids.Incarnation, boot string, at store.Position) string {
	return p.r.rollbackReason(sighting{id, incarnation, boot, at}, func(recorded string) bool { return recorded == boot })
}

// Save records a store's state. With durable, the record survives a power loss.
func (p *PositionRecord) Save(id ids.StoreID, incarnation ids.Incarnation, boot string, at store.Position, durable bool) error {
	return p.r.save(sighting{id, incarnation, boot, at}, durable)
}

// Close closes the record.
func (p *PositionRecord) Close() error { return p.r.close() }
