// This file reads and writes the pieces and lists of formats 1 to 3, each of which is an object that is
// named by its content. A list has the names of 64 pieces, with 32 zero bytes for a piece of zeros.

package backup

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"math/bits"
	"sync"

	"github.com/cairnstore/cairn/proto/status"
)

func checkObjectName(name string) error {
	if len(name) != 2*sha256.Size || !dataPath.MatchString(objectPath(name)) {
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

// isIntact reports whether an object exists and has the content that its name says.
func (r *Repo) isIntact(ctx context.Context, name string) (bool, error) {
	err := withBuffer(func(buf []byte) error { _, err := r.object(ctx, name, buf); return err })
	if status.Of(err) == status.Corrupt {
		return false, nil
	}
	return err == nil, err
}

// objectWriter writes pieces and lists. If one write fails, the names that it has returned for other
// calls must not be used either.
type objectWriter struct {
	r         *Repo
	condemned condemned
	rewrite   bool  // do not rely on existing objects
	check     bool  // read existing objects before relying on them
	lockUntil int64 // 0 for no lock
	claimed   sync.Map
}

// put stores content unless it exists, under its first name that is not condemned. stored is the
// size of the object if it was written, and otherwise 0.
func (w *objectWriter) put(ctx context.Context, data []byte) (name string, stored int, err error) {
	unsalted, salt := w.r.nameOf(data), uint32(0)
	for name = unsalted; w.condemned.has(name); name = w.r.salted(unsalted, salt) {
		salt++
	}
	if _, taken := w.claimed.LoadOrStore(name, true); taken { // of identical pieces, only the first is written
		return name, 0, nil
	}
	reuse, err := w.reuse(ctx, name)
	if err == nil && reuse && w.check && w.lockUntil == 0 { // locking has read it already
		reuse, err = w.r.isIntact(ctx, name)
	}
	if err != nil || reuse {
		return name, 0, err
	}
	err = withBuffer(func(buf []byte) error {
		if w.r.Format() >= attemptFormat {
			data = encodeObject(buf, data, salt)
		}
		return w.r.write(ctx, objectPath(name), data, w.lockUntil)
	})
	return name, len(data), err
}

// reuse reports whether an object exists, and locks it if so.
func (w *objectWriter) reuse(ctx context.Context, name string) (bool, error) {
	if w.rewrite {
		return false, nil
	}
	has, err := w.r.b.Has(ctx, objectPath(name))
	if err != nil || !has || w.lockUntil == 0 {
		return has, err
	}
	if err = w.r.lockObject(ctx, name, w.lockUntil, false); status.Of(err) == status.Corrupt {
		return false, nil
	}
	return err == nil, err
}

// list reads the names of a chunk's pieces. A piece of zeros has the name "".
func (r *Repo) list(ctx context.Context, x *Index, chunk uint32) ([]string, error) {
	names := make([]string, ChunkPieces)
	if x == nil || x.Chunks[chunk] == "" {
		return names, nil
	}
	raw, err := r.object(ctx, x.Chunks[chunk], nil)
	if err != nil {
		return nil, err
	}
	if len(raw) != ChunkPieces*sha256.Size {
		return nil, status.Errorf(status.Corrupt, "%s/%s is not a valid list of pieces", r.b, objectPath(x.Chunks[chunk]))
	}
	for i := range names {
		if p := raw[i*sha256.Size : (i+1)*sha256.Size]; !bytes.Equal(p, make([]byte, sha256.Size)) {
			names[i] = hex.EncodeToString(p)
		}
	}
	return names, nil
}

// putList writes the list of a chunk's pieces and returns its name, or "" if all pieces are zeros.
func (w *objectWriter) putList(ctx context.Context, names []string) (string, error) {
	raw := make([]byte, ChunkPieces*sha256.Size)
	for i, n := range names {
		if n != "" {
			if _, err := hex.Decode(raw[i*sha256.Size:], []byte(n)); err != nil {
				return "", fmt.Errorf("invalid object name %q: %w", n, err)
			}
		}
	}
	if bytes.Equal(raw, make([]byte, len(raw))) {
		return "", nil
	}
	name, _, err := w.put(ctx, raw)
	return name, err
}

// nonZeroPieces returns the bitmap of the pieces that are not all zeros.
func nonZeroPieces(names []string) (m uint64) {
	for i, n := range names {
		if n != "" {
			m |= 1 << i
		}
	}
	return m
}

// forEachPiece calls do concurrently for every marked piece and stops at the first error.
func (r *Repo) forEachPiece(ctx context.Context, marked uint64, do func(ctx context.Context, piece int) error) error {
	g := r.newGroup(ctx)
	for m := marked; m != 0; m &= m - 1 {
		g.Start(func(ctx context.Context) error { return do(ctx, bits.TrailingZeros64(m)) })
	}
	return g.Wait()
}

func (r *Repo) loosePieces(ctx context.Context, x *Index, c uint32) (pieces []piece, err error) {
	names, err := r.list(ctx, x, c)
	for i, name := range names {
		if name != "" {
			pieces = append(pieces, x.newPiece(name, uint64(c)*ChunkBytes+uint64(i)*PieceBytes))
		}
	}
	return pieces, err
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
