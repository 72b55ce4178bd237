package cipher

import (
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

// Renew gives a volume a new key, which applies from the row's version on, and returns the ring
// with it. An unencrypted volume is encrypted from that version on.
//
// Deprecated: Use [Opener.NewKey] and [Rekey.Apply], which keep the writer in step after an error.
func (o *Opener) Renew(volume ids.VolumeID, wrappedBy string, row *Row) (*Ring, error) {
	k, err := o.NewKey(volume, wrappedBy)
	if err != nil {
		return nil, err
	}
	k.startAt(row)
	return k.s.commit(row)
}

// Seal encrypts consecutive blocks of a chunk into dst, and fills in a tag for each. Nothing else
// may ever be sealed at this version. It returns false if the version's writer has no row.
//
// Deprecated: Use [Ring.Sealer] and [Sealer.Seal].
func (r *Ring) Seal(dst []byte, tags []wire.Tag, c ids.ChunkID, first ids.Block, v ids.Version, data []byte) bool {
	var s Sealer
	if !r.Sealer(&s, v) {
		return false
	}
	s.Seal(dst, tags, c, first, data)
	return true
}
