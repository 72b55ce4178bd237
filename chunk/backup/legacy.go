// This file reads the pieces and lists of formats 1 to 3, each of which is an object that is
// named by its content. A list has the names of 64 pieces, with 32 zero bytes for a piece of zeros.

package backup

import (
	"context"
	"crypto/sha256"
	"encoding/hex"

	"github.com/cairnstore/cairn/proto/status"
)

// isLoose reports whether a path is that of a piece or a list.
func isLoose(path string) bool {
	return dataPath().MatchString(path) && objectPath(path[len(dataDir)+3:]) == path
}

func checkObjectName(name string) error {
	if len(name) != 2*sha256.Size || !dataPath().MatchString(objectPath(name)) {
		return status.Errorf(status.Corrupt, "%q is not a valid object name", name)
	}
	return nil
}

// object reads an object and verifies its content against its name. The result may be in buf.
func (r *Repo) object(ctx context.Context, name string, buf []byte) (data []byte, err error) {
	if err := checkObjectName(name); err != nil {
		return nil, err
	}
	err = withBuffer(func(stored []byte) error {
		return r.readInto(ctx, objectPath(name), stored, func(raw []byte) (err error) {
			data, err = r.decodeObject(name, raw, buf)
			if len(data) > 0 && &data[len(data)-1] == &raw[len(raw)-1] { // not compressed, so still in stored
				data = append(buf[:0], data...)
			}
			return err
		})
	})
	return data, r.asDamage(ctx, objectPath(name), err)
}

// loosePieces reads the list of a chunk that is not all zeros.
func (r *Repo) loosePieces(ctx context.Context, x *Index, c uint32) (pieces []piece, err error) {
	raw, err := r.object(ctx, x.Chunks[c], nil)
	if err != nil {
		return nil, err
	}
	if len(raw) != ChunkPieces*sha256.Size {
		return nil, status.Errorf(status.Corrupt, "%s/%s is not a valid list of pieces", r.b, objectPath(x.Chunks[c]))
	}
	for i := range uint64(ChunkPieces) {
		if hash := raw[i*sha256.Size : (i+1)*sha256.Size]; !isZero(hash) {
			pieces = append(pieces, x.newPiece(hex.EncodeToString(hash), uint64(c)*ChunkBytes+i*PieceBytes))
		}
	}
	return pieces, nil
}

// readLoose is fetch for one object.
func (r *Repo) readLoose(ctx context.Context, p piece, use useData) (lost []lostPiece, err error) {
	err = withBuffer(func(buf []byte) error {
		data, err := r.object(ctx, p.name, buf)
		if err == nil && len(data) != int(p.size) {
			err = status.Errorf(status.Corrupt, "%s/%s has %d bytes, which is the wrong size for its offset", r.b, p.path(), len(data))
		}
		switch status.Of(err) {
		case status.OK:
			return use(p.off, data)
		case status.Corrupt:
			lost, err = []lostPiece{{piece: p, why: err}}, nil
		}
		return err
	})
	return lost, err
}
