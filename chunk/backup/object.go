// This file names, encodes, writes and reads pieces and lists.

package backup

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"runtime"
	"sync"
	"syscall"

	"github.com/klauspost/compress/zstd"

	"github.com/cairnstore/cairn/proto/status"
)

// In formats 1 and 2 an object is its content. In format 3 it is
//
//	objectMagic (4), encoding (1), salt (4, little endian), the content as it is or as a zstd frame
//
// With salt 0 it has the same name as in the older formats, so an upgraded repository shares its old
// objects. Their content may begin with anything: the name decides which reading is right.
const (
	objectMagic  = "\x89CB3"
	headerBytes  = len(objectMagic) + 1 + 4
	encodingNone = 0
	encodingZstd = 1
)

// The objects' names protect their content, so frames carry no checksum.
var (
	compressor = sync.OnceValue(func() *zstd.Encoder {
		return must(zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithEncoderCRC(false), zstd.WithWindowSize(PieceBytes),
			zstd.WithEncoderConcurrency(min(workers, runtime.GOMAXPROCS(0)))))
	})
	decompressor = sync.OnceValue(func() *zstd.Decoder {
		return must(zstd.NewReader(nil, zstd.WithDecoderMaxMemory(PieceBytes), zstd.WithDecoderConcurrency(min(workers, runtime.GOMAXPROCS(0)))))
	})
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err) // only for invalid options
	}
	return v
}

// salted returns the name that the content with the given unsalted name has with a salt.
func (r *Repo) salted(name string, salt uint32) string {
	if salt == 0 {
		return name
	}
	return r.nameOf(binary.LittleEndian.AppendUint32([]byte("salt "+name), salt))
}

// encodeObject returns an object of format 3, in buf if that is large enough.
func encodeObject(buf, data []byte, salt uint32) []byte {
	head := binary.LittleEndian.AppendUint32(append(append(buf[:0], objectMagic...), encodingZstd), salt)
	if out := compressor().EncodeAll(data, head); len(out) < headerBytes+len(data) {
		return out
	}
	head[len(objectMagic)] = encodingNone
	return append(head, data...)
}

// decodeObject returns the content of an object of any format, which may be in raw or in buf.
func (r *Repo) decodeObject(name string, raw, buf []byte) ([]byte, error) {
	if len(raw) >= headerBytes && bytes.HasPrefix(raw, []byte(objectMagic)) {
		encoding, salt := raw[len(objectMagic)], binary.LittleEndian.Uint32(raw[len(objectMagic)+1:])
		data, err := raw[headerBytes:], error(nil)
		if encoding == encodingZstd {
			data, err = decompressor().DecodeAll(data, buf[:0])
		}
		if err == nil && encoding <= encodingZstd && r.salted(r.nameOf(data), salt) == name {
			return data, nil
		}
	}
	if r.nameOf(raw) == name {
		return raw, nil
	}
	return nil, status.Errorf(status.Corrupt, "%s/%s is damaged: its checksum does not match its name", r.b, objectPath(name))
}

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
	if status.Of(err) == status.NotFound {
		return nil, cmp.Or(r.checkRecord(ctx), r.errMissing(name))
	}
	return data, err
}

// getInto is b.Get with a buffer that it may use.
func getInto(ctx context.Context, b Bucket, name string, buf []byte) ([]byte, error) {
	switch b := b.(type) {
	case *encryptedBucket:
		return b.getInto(ctx, name, buf)
	case *Dir:
		return b.getInto(name, buf)
	case *S3:
		return b.getInto(ctx, name, "", buf)
	}
	return b.Get(ctx, name)
}

// isIntact reports whether an object exists and has the content that its name says.
func (r *Repo) isIntact(ctx context.Context, name string) (bool, error) {
	err := withBuffer(func(buf []byte) error { _, err := r.object(ctx, name, buf); return err })
	if status.Of(err) == status.Corrupt || errors.Is(err, syscall.EIO) {
		return false, nil
	}
	return err == nil, err
}

func (r *Repo) errMissing(name string) error {
	return status.Errorf(status.Corrupt, "%s/%s is missing", r.b, objectPath(name))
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
		if w.r.Format() == CurrentFormat {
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
