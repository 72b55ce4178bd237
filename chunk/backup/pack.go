// This file names and writes the packs of format 4, and encodes the lists that say what is in them.

package backup

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/cairnstore/cairn/internal/lazy"
	"github.com/cairnstore/cairn/proto/status"
)

// A pack is a sequence of pieces and lists, each encoded (object.go) and encrypted singly.
// Its name is VOLUME-BACKUP-ATTEMPT-RANDOM-NUMBER, where the first two are hashes. The number has a leading
// zero if the backup has an order.
const (
	packedPieceBytes = 64 << 10
	packBytes        = 16 << 20 // a pack ends with the piece that reaches this size
	packUploads      = 4        // packs in flight

	volumeTagLength = 8
	backupTagLength = volumeTagLength + 1 + 16
)

var packName = lazy.Regexp(`^[0-9a-f]{8}-[0-9a-f]{16}-[0-9]{1,19}-[a-z2-7]{12}-[0-9a-f]{1,8}$`)

// packPath spreads the packs of a volume over 16 directories, and lets one listing find them all.
func packPath(name string) string {
	return dataDir + name[:volumeTagLength+1] + name[len(name)-1:] + "/" + name
}

// backupTag returns the beginning of the names of the packs that a backup writes.
func (r *Repo) backupTag(x *Index) string {
	return (r.nameOf([]byte("volume " + x.Volume))[:volumeTagLength] + "-" + r.nameOf([]byte("backup "+x.Name())))[:backupTagLength]
}

func isTag(text string) bool { return packName().MatchString(text + "-1-aaaaaaaaaaaa-0") }

// writerOf returns the tag and the attempt of the backup that wrote a pack.
func writerOf(pack string) (tag string, attempt uint64) {
	digits, _, _ := strings.Cut(pack[backupTagLength+1:], "-")
	attempt, _ = strconv.ParseUint(digits, 10, 64) // packName has matched
	return pack[:backupTagLength], attempt
}

// packAt returns the name of the pack at a path, or "" if the file is something else.
func packAt(path string) string {
	if name := path[strings.LastIndex(path, "/")+1:]; packName().MatchString(name) && packPath(name) == path {
		return name
	}
	return ""
}

// packUse says how many of a pack's bytes are needed.
type packUse struct {
	name       string
	size, used uint32
}

// chunkRef is a value of Index.Chunks in format 4. Its text is
//
//	HASH OFFSET DATA PACK:SIZE:USED ...
//
// The last pack holds the chunk's list, with that hash and at that offset. The list refers to the
// others by their position.
type chunkRef struct {
	hash  string
	at    uint32
	data  uint32 // bytes in the chunk's pieces
	packs []packUse
}

func (ref chunkRef) String() string {
	text := fmt.Appendf(nil, "%s %d %d", ref.hash, ref.at, ref.data)
	for _, p := range ref.packs {
		text = fmt.Appendf(text, " %s:%d:%d", p.name, p.size, p.used)
	}
	return string(text)
}

// parseChunkRef reverses String. It leaves checking the names to those who read the chunk.
func parseChunkRef(text string) (ref chunkRef, ok bool) {
	fields := strings.Split(text, " ")
	if ok = len(fields) >= 5 && len(fields[0]) == 2*sha256.Size; !ok {
		return ref, false
	}
	number := func(digits string) uint32 {
		n, err := strconv.ParseUint(digits, 10, 31)
		ok = ok && err == nil
		return uint32(n)
	}
	ref = chunkRef{fields[0], number(fields[1]), number(fields[2]), make([]packUse, 0, len(fields)-3)}
	for _, field := range fields[3:] {
		name, numbers, _ := strings.Cut(field, ":")
		size, used, _ := strings.Cut(numbers, ":")
		ref.packs = append(ref.packs, packUse{name, number(size), number(used)})
		ok = ok && len(name) > backupTagLength && !strings.ContainsAny(name, "./")
	}
	if !ok {
		return chunkRef{}, false
	}
	return ref, true
}

// packed reports whether the backup is of format 4. An upgraded repository also has others.
func (x *Index) packed() bool { return x.Version == packedIndexVersion }

// ref returns the reference to a chunk, which is empty for zeros. decodeIndex has checked it.
func (x *Index) ref(c uint32) chunkRef {
	ref, _ := parseChunkRef(x.Chunks[c])
	return ref
}

// packs returns the packs that a backup needs, by name.
func (x *Index) packs() map[string]packUse {
	all := map[string]packUse{}
	for c := range x.Chunks {
		for _, p := range x.ref(c).packs {
			p.used += all[p.name].used
			all[p.name] = p
		}
	}
	return all
}

func (ref chunkRef) list() piece {
	if len(ref.packs) == 0 {
		return piece{}
	}
	in := ref.packs[len(ref.packs)-1]
	return piece{name: ref.hash, size: packedListBytes, pack: in.name, at: ref.at, stored: in.used}
}

// A list has an entry for each piece of its chunk: the hash (32 bytes), and in little endian the position
// of the pack (2), the offset (4) and the stored length (4). A piece of zeros has length 0.
const (
	packedChunkPieces = ChunkBytes / packedPieceBytes
	listEntryBytes    = sha256.Size + 2 + 4 + 4
	packedListBytes   = packedChunkPieces * listEntryBytes
)

// encodePackedList also returns a reference that lacks the list's own location, and the packs' sizes.
func encodePackedList(pieces []piece) (raw []byte, ref chunkRef) {
	raw = make([]byte, packedListBytes)
	for _, p := range pieces {
		i := slices.IndexFunc(ref.packs, func(u packUse) bool { return u.name == p.pack })
		if i < 0 {
			i, ref.packs = len(ref.packs), append(ref.packs, packUse{name: p.pack})
		}
		ref.packs[i].used += p.stored
		ref.data += p.size
		hash, le := objectKey(p.name), binary.LittleEndian
		entry := raw[p.off%ChunkBytes/packedPieceBytes*listEntryBytes:]
		entry = entry[copy(entry, hash[:]):]
		le.PutUint16(entry, uint16(i))
		le.PutUint32(entry[2:], p.at)
		le.PutUint32(entry[6:], p.stored)
	}
	return raw, ref
}

// decodePackedList returns the pieces of chunk c, or nil if the list is not valid.
func (x *Index) decodePackedList(c uint32, ref chunkRef, raw []byte) (pieces []piece) {
	if len(raw) != packedListBytes {
		return nil
	}
	for i := range packedChunkPieces {
		entry, le := raw[i*listEntryBytes:], binary.LittleEndian
		pack, at, stored := le.Uint16(entry[sha256.Size:]), le.Uint32(entry[sha256.Size+2:]), le.Uint32(entry[sha256.Size+6:])
		if stored == 0 {
			continue
		}
		if int(pack) >= len(ref.packs) {
			return nil
		}
		p := x.newPiece(hex.EncodeToString(entry[:sha256.Size]), uint64(c)*ChunkBytes+uint64(i)*packedPieceBytes)
		if p.pack, p.at, p.stored = ref.packs[pack].name, at, stored; !p.fitsPack() {
			return nil
		}
		pieces = append(pieces, p)
	}
	return pieces
}

// maxPieceOverhead bounds what encoding and encryption add.
const maxPieceOverhead = 64

func (p piece) fitsPack() bool {
	return p.pack != "" && p.at <= packBytes && p.stored <= packedPieceBytes+maxPieceOverhead
}

// appendPiece appends the stored form of a piece or a list to out.
func (r *Repo) appendPiece(out, scratch []byte, name string, data []byte) []byte {
	object := encodeObject(scratch, data)
	if s, ok := r.b.(*encryptedBucket); ok {
		object = s.seal(out[len(out):], objectPath(name), object)
	}
	return append(out, object...)
}

// decodePiece returns the content of a piece of a pack, which may be in raw or in buf. It changes raw.
func (r *Repo) decodePiece(p piece, raw, buf []byte) (data []byte, err error) {
	if s, ok := r.b.(*encryptedBucket); ok {
		raw, err = s.unseal(objectPath(p.name), raw)
	}
	if err == nil {
		data, err = r.decodeObject(p.name, raw, buf)
	}
	if err != nil || len(data) != int(p.size) {
		return nil, status.Errorf(status.Corrupt, "%s/%s is damaged: checksum mismatch at byte %d", r.b, p.path(), p.at)
	}
	return data, nil
}

// packWriter fills packs, and uploads them in the background. It is not safe for concurrent use.
type packWriter struct {
	r         *Repo
	prefix    string
	lockUntil int64
	uploads   *pipeline
	progress  func()
	sizes     map[string]uint32 // of the packs that are closed

	name string // of the open pack
	buf  []byte
}

var packBuffers = sync.Pool{New: func() any { return new([]byte) }}

func (r *Repo) newPackWriter(ctx context.Context, x *Index, progress func()) *packWriter {
	prefix := fmt.Sprintf("%s-%d-%s-", r.backupTag(x), max(1, x.Attempt), strings.ToLower(r.randomName()[14:26]))
	if x.Order != 0 {
		prefix += "0"
	}
	return &packWriter{r: r, prefix: prefix, lockUntil: x.LockedUntilUnix, uploads: r.newPipeline(ctx, packUploads), progress: progress, sizes: map[string]uint32{}}
}

// add returns where the bytes are, provided that finish succeeds.
func (w *packWriter) add(stored []byte) (pack string, at uint32) {
	if w.name == "" {
		w.name, w.buf = fmt.Sprintf("%s%x", w.prefix, len(w.sizes)), *packBuffers.Get().(*[]byte)
	}
	if len(w.buf) >= PieceBytes { // a small backup needs little memory
		w.buf = slices.Grow(w.buf, packBytes+packedPieceBytes+maxPieceOverhead-len(w.buf))
	}
	pack, at = w.name, uint32(len(w.buf))
	if w.buf = append(w.buf, stored...); len(w.buf) >= packBytes {
		w.closePack()
	}
	return pack, at
}

func (w *packWriter) closePack() {
	name, buf := w.name, w.buf
	w.name, w.buf, w.sizes[name] = "", nil, uint32(len(buf))
	w.uploads.start(func(ctx context.Context) error {
		ctx = context.WithValue(ctx, progressKey{}, w.progress) // on a slow link, a pack takes longer than a task may stall
		err := w.r.writeStored(ctx, packPath(name), buf, w.lockUntil)
		if err == nil { // an abandoned request may still refer to the buffer
			packBuffers.Put(new(buf[:0]))
			w.progress()
		}
		return err
	})
}

// finish waits until all packs are durable. With a cause, it ends the uploads instead.
func (w *packWriter) finish(cause error) error {
	if cause != nil {
		w.uploads.fail(cause)
	} else if w.name != "" {
		w.closePack()
	}
	return w.uploads.wait()
}
