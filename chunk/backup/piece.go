// This file finds and reads the pieces of a backup of any format.

package backup

import (
	"cmp"
	"context"
	"slices"
	"sync"

	"github.com/cairnstore/cairn/proto/status"
)

// piece locates a piece that is not all zeros, or a list.
type piece struct {
	name string // the hash of its content
	off  uint64 // in the volume
	size uint32

	pack       string // "" if it is an object of its own
	at, stored uint32 // its offset and length in the pack
}

func (p piece) path() string {
	if p.pack != "" {
		return packPath(p.pack)
	}
	return objectPath(p.name)
}

func (x *Index) pieceBytes() uint64 {
	if x.packed() {
		return packedPieceBytes
	}
	return PieceBytes
}

// newPiece gives a piece beyond the backup's end the size 0, so that it is reported as damage.
func (x *Index) newPiece(name string, off uint64) piece {
	return piece{name: name, off: off, size: uint32(min(x.pieceBytes(), x.SizeBytes-min(off, x.SizeBytes)))}
}

// list locates the list of a chunk that is not all zeros.
func (x *Index) list(c uint32) piece {
	if x.packed() {
		return x.ref(c).list()
	}
	return piece{name: x.Chunks[c]}
}

// pieces returns the pieces of a chunk in ascending order.
func (r *Repo) pieces(ctx context.Context, x *Index, c uint32) (pieces []piece, err error) {
	if x.Chunks[c] == "" {
		return nil, nil
	}
	if !x.packed() {
		return r.loosePieces(ctx, x, c)
	}
	ref := x.ref(c)
	lost, err := r.fetch(ctx, []piece{ref.list()}, func(_ uint64, raw []byte) error {
		if pieces = x.decodePackedList(c, ref, raw); pieces == nil {
			return status.Errorf(status.Corrupt, "%s/%s has no valid list of pieces at byte %d", r.b, ref.list().path(), ref.at)
		}
		return nil
	})
	if err == nil && len(lost) > 0 {
		err = lost[0].why
	}
	return pieces, err
}

// within returns those of a chunk's pieces that begin in a range.
func within(pieces []piece, begin, end uint64) []piece {
	find := func(off uint64) int {
		i, _ := slices.BinarySearchFunc(pieces, off, func(p piece, off uint64) int { return cmp.Compare(p.off, off) })
		return i
	}
	return pieces[find(begin):find(end)]
}

func sizeOf(pieces []piece) (n int64) {
	for _, p := range pieces {
		n += int64(p.size)
	}
	return n
}

const (
	// batchBytes is the most volume data that one request reads. With less, a restore from distant storage waits for
	// round trips (ADR 102).
	batchBytes     = 8 << 20
	maxStoredBatch = batchBytes / packedPieceBytes * (packedPieceBytes + maxPieceOverhead)
	// batchWorkers is the number of requests in flight for a range that is spread over several packs.
	batchWorkers = 4
)

// batches groups pieces so that one request reads each group. The bytes between them add at most a third.
func batches(pieces []piece) (all [][]piece) {
	sorted := slices.SortedStableFunc(slices.Values(pieces), func(a, b piece) int { return cmp.Or(cmp.Compare(a.pack, b.pack), cmp.Compare(a.at, b.at)) })
	for len(sorted) > 0 {
		first, n := sorted[0], 1
		for needed := first.stored; n < min(len(sorted), batchBytes/packedPieceBytes) && first.pack != ""; n++ {
			last, p := sorted[n-1], sorted[n]
			if needed += p.stored; p.pack != first.pack || p.at < last.at+last.stored || p.at+p.stored-first.at > min(needed+needed/3, maxStoredBatch) {
				break
			}
		}
		all, sorted = append(all, sorted[:n]), sorted[n:]
	}
	return all
}

// lostPiece is a piece that is missing or damaged.
type lostPiece struct {
	piece
	why     error // of the kind status.Corrupt
	missing bool  // its whole pack is
}

// useData borrows verified data, at most a MiB.
type useData func(off uint64, data []byte) error

func discard(uint64, []byte) error { return nil }

// fetchAll is fetch for any pieces. It calls use concurrently, and sorts its result by offset.
func (r *Repo) fetchAll(ctx context.Context, pieces []piece, use useData) ([]lostPiece, error) {
	all := batches(pieces)
	lost := make([][]lostPiece, len(all))
	g := r.newPipeline(ctx, min(len(all), batchWorkers))
	for i, batch := range all {
		g.start(func(ctx context.Context) (err error) { lost[i], err = r.fetch(ctx, batch, use); return err })
	}
	err := g.wait()
	return slices.SortedFunc(slices.Values(slices.Concat(lost...)), func(a, b lostPiece) int { return cmp.Compare(a.off, b.off) }), err
}

// fetch passes the intact pieces of a batch to use, and returns the others. An error comes from use, or
// means that the storage could not be read.
func (r *Repo) fetch(ctx context.Context, batch []piece, use useData) ([]lostPiece, error) {
	if batch[0].pack == "" {
		return r.readLoose(ctx, batch[0], use)
	}
	var useErr error
	lost, err := r.readPacked(ctx, "", batch, func(off uint64, data []byte) error { useErr = use(off, data); return useErr })
	if useErr != nil || !r.versioned() || err == nil && len(lost) == 0 {
		return lost, err
	}
	// The right version may be covered by one that is wrong or cannot be read.
	vs, listErr := versionsOf(ctx, r.versions(), batch[0].path())
	if vs = withoutMarkers(vs); listErr != nil || err != nil && len(vs) < 2 {
		return nil, cmp.Or(err, listErr)
	}
	for _, v := range vs {
		if err == nil {
			batch = nil
			for _, p := range lost {
				batch = append(batch, p.piece)
			}
		}
		if lost, err = r.readPacked(ctx, v.ID, batch, use); err != nil || len(lost) == 0 {
			break
		}
	}
	return lost, err
}

var batchBuffers = sync.Pool{New: func() any { return new([maxStoredBatch]byte) }}

// readPacked is fetch from one version of a pack, or from the current one.
func (r *Repo) readPacked(ctx context.Context, version string, batch []piece, use useData) (lost []lostPiece, err error) {
	first, last := batch[0], batch[len(batch)-1]
	read := func(buf []byte) error {
		raw, err := getRange(ctx, r.raw(), first.path(), version, int64(first.at), buf)
		if err == nil {
			lost, err = r.decodeBatch(batch, raw, use)
		} else {
			lost, err = r.afterFailedRead(ctx, version, batch, use, err)
		}
		return err
	}
	if n := int(last.at + last.stored - first.at); n <= len(buffer{}) {
		err = withBuffer(func(buf []byte) error { return read(buf[:n]) })
	} else {
		buf := batchBuffers.Get().(*[maxStoredBatch]byte)
		if err = read(buf[:n]); err == nil {
			batchBuffers.Put(buf)
		}
	}
	return lost, err
}

// afterFailedRead finds out which pieces are lost. A bad sector costs only the piece that is on it.
func (r *Repo) afterFailedRead(ctx context.Context, version string, batch []piece, use useData, cause error) (lost []lostPiece, err error) {
	why := r.asDamage(ctx, batch[0].path(), cause)
	if status.Of(why) != status.Corrupt {
		return nil, why
	}
	for _, p := range batch {
		some := []lostPiece{{p, why, status.Of(cause) == status.NotFound}}
		if len(batch) > 1 && isBadRead(cause) {
			if some, err = r.readPacked(ctx, version, []piece{p}, use); err != nil {
				return nil, err
			}
		}
		lost = append(lost, some...)
	}
	return lost, nil
}

// asDamage gives the kind status.Corrupt to the error of a file that is missing or on a bad sector,
// unless the whole repository cannot be read.
func (r *Repo) asDamage(ctx context.Context, path string, err error) error {
	switch {
	case status.Of(err) == status.NotFound:
		return cmp.Or(r.checkRecord(ctx), r.errMissing(path))
	case isBadRead(err):
		return cmp.Or(r.checkRecord(ctx), status.Errorf(status.Corrupt, "%s/%s is damaged: %v", r.b, path, err))
	}
	return err
}

func (r *Repo) errMissing(path string) error {
	return status.Errorf(status.Corrupt, "%s/%s is missing", r.b, path)
}

// decodeBatch joins the adjacent pieces of each MiB. raw is too short if the pack was truncated.
func (r *Repo) decodeBatch(batch []piece, raw []byte, use useData) (lost []lostPiece, err error) {
	err = withBuffer(func(buf []byte) error {
		begin, n := uint64(0), 0
		for _, p := range batch {
			if n > 0 && (p.off != begin+uint64(n) || p.off%PieceBytes == 0) {
				if err := use(begin, buf[:n]); err != nil {
					return err
				}
				n = 0
			}
			if n == 0 {
				begin = p.off
			}
			at := int(p.at - batch[0].at)
			data, err := r.decodePiece(p, raw[min(at, len(raw)):min(at+int(p.stored), len(raw))], buf[n:])
			if n += copy(buf[n:], data); err != nil {
				lost = append(lost, lostPiece{piece: p, why: err})
			}
		}
		if n == 0 {
			return nil
		}
		return use(begin, buf[:n])
	})
	return lost, err
}

// getRange reads into buf from an offset of an object, and returns less only if the object is shorter.
func getRange(ctx context.Context, b Bucket, name, version string, off int64, buf []byte) (data []byte, err error) {
	switch b := b.(type) {
	case *Dir:
		return reread(func() ([]byte, error) { return b.getRange(name, off, buf) })
	case *S3:
		return b.getRange(ctx, name, version, off, buf)
	}
	if version == "" {
		data, err = b.Get(ctx, name)
	} else {
		data, err = b.(VersionedBucket).GetVersion(ctx, name, version)
	}
	return buf[:copy(buf, data[min(off, int64(len(data))):])], err
}
