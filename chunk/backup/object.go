// This file encodes and decodes pieces and lists.

package backup

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"runtime"
	"sync"

	"github.com/klauspost/compress/zstd"

	"github.com/cairnstore/cairn/proto/status"
)

// In formats 1 and 2 an object is its content. In format 3, and in the packs of format 4, it is
//
//	objectMagic (4), encoding (1), salt (4, little endian), the content as it is or as a zstd frame
//
// Only format 3 has salts other than 0, which give an object another name. A repository of that format may have
// older objects too. Their content may begin with anything: the name decides which reading is right.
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
	indexDecompressor = sync.OnceValue(func() *zstd.Decoder {
		return must(zstd.NewReader(nil, zstd.WithDecoderMaxMemory(maxJSONBytes)))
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

// encodeObject returns the encoded form of data, in buf if that is large enough.
func encodeObject(buf, data []byte) []byte {
	head := binary.LittleEndian.AppendUint32(append(append(buf[:0], objectMagic...), encodingZstd), 0)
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

func objectKey(name string) (k [32]byte) {
	if len(name) == hex.EncodedLen(len(k)) {
		_, _ = hex.Decode(k[:], []byte(name)) // no object has an invalid name
	}
	return k
}
