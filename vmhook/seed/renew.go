// This file changes an existing seed in place.

package seed

import (
	"bytes"
	"encoding/binary"
	"maps"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/proto/status"
)

// Only the block with the directory decides which files count. A renewal writes its files to free
// blocks, then switches the directory, and then erases the old files, which may hold secrets. Wherever
// it is interrupted, the image has either all the old files or all the new ones.
const (
	directoryAt = root * sector
	blockBytes  = 2 * sector

	// ImageMax bounds the size of a seed's image.
	ImageMax = 16 << 20
)

// ErrForeign is the error for an image that this package has not built.
var ErrForeign = status.Errorf(status.Corrupt, "it is not a cloud-init seed that cairn has written")

// Change describes a change of a seed. Empty strings and nil pointers keep what the seed has.
type Change struct {
	Identity string // makes the guest another machine, with this instance ID
	Hostname string // with Identity
	Cards    *[]Card
	Keys     *[]string
	UserData *[]byte
}

// Write is a whole number of blocks at an offset of the image.
type Write struct {
	At   int64
	Data []byte
}

// Renewal is the plan for a change.
type Renewal struct {
	Bytes  int       // the size that the volume needs
	Phases [][]Write // none if nothing changes; each phase must be durable before the next begins
}

// Blank reports whether a volume that begins with img has no seed and no other file system yet.
func Blank(img []byte) bool {
	return len(img) >= finish && bytes.Count(img[:finish], []byte{0}) == finish
}

// VolumeBytes returns the size of a volume for an image, with room for changes even if its free space
// is in two parts. A running guest does
// not see its seed grow.
func VolumeBytes(imageBytes int) uint64 {
	return uint64(min(ImageMax, (3*imageBytes/blockBytes)*blockBytes+64<<10))
}

// Fill plans to write the seed to a blank volume, which stays blank until the last phase.
func (s Seed) Fill() Renewal {
	img := padded(s.Image(), blockBytes)
	const rest = descriptor + blockBytes
	return Renewal{len(img), [][]Write{{{rest, img[rest:]}}, {{descriptor, img[descriptor:rest]}}}}
}

// Renew plans a change of the seed in img, which must be a whole number of blocks.
func Renew(img []byte, c Change) (Renewal, error) {
	old, err := extentsOf(img)
	if err != nil {
		return Renewal{}, err
	}
	had := map[string][]byte{}
	for _, e := range old {
		had[e.name] = e.in(img)
	}
	files, err := c.apply(had)
	if err != nil || maps.EqualFunc(files, had, bytes.Equal) {
		return Renewal{}, err
	}
	staged, all := bytes.Clone(img), slices.Clone(old)
	var kept []extent
	for _, name := range slices.Sorted(maps.Keys(files)) {
		at := slices.IndexFunc(old, func(e extent) bool { return e.name == name && bytes.Equal(e.in(img), files[name]) })
		if at >= 0 {
			kept = append(kept, old[at])
			continue
		}
		e := extent{name, freeSpace(all, len(files[name])), len(files[name])}
		staged = padded(append(staged, make([]byte, max(0, e.end()-len(staged)))...), blockBytes)
		copy(e.in(staged), files[name])
		kept, all = append(kept, e), append(all, e)
	}
	both32(staged[descriptor+80:], len(staged)/sector)
	dir := record(record(nil, "\x00", root, sector), "\x01", root, sector)
	final := make([]byte, len(staged))
	for _, e := range kept {
		dir = record(dir, strings.ToUpper(e.name)+";1", e.at, e.size)
		copy(e.in(final), e.in(staged))
	}
	if len(dir) > sector || len(staged) > ImageMax {
		return Renewal{}, ErrForeign
	}
	copy(final, staged[:directoryAt])
	copy(final[directoryAt:], dir)
	switched := bytes.Clone(staged)
	copy(switched[directoryAt:][:sector], final[directoryAt:])
	return Renewal{len(staged), [][]Write{changes(img, staged), changes(staged, switched), changes(switched, final)}}, nil
}

// changes returns the writes that turn the image from into to, which is at least as long.
func changes(from, to []byte) (writes []Write) {
	for at := 0; at < len(to); at += blockBytes {
		if at < len(from) && bytes.Equal(from[at:][:blockBytes], to[at:][:blockBytes]) {
			continue
		}
		if n := len(writes) - 1; n >= 0 && int(writes[n].At)+len(writes[n].Data) == at {
			writes[n].Data = to[writes[n].At : at+blockBytes]
		} else {
			writes = append(writes, Write{int64(at), to[at:][:blockBytes]})
		}
	}
	return writes
}

// freeSpace returns the first sector of the first unused blocks that hold size bytes.
func freeSpace(used []extent, size int) int {
	at := directoryAt + blockBytes
	for _, e := range slices.SortedFunc(slices.Values(used), func(a, b extent) int { return a.at - b.at }) {
		if at+size <= e.at*sector/blockBytes*blockBytes {
			break
		}
		at = max(at, (e.end()+blockBytes-1)/blockBytes*blockBytes)
	}
	return at / sector
}

func padded(b []byte, unit int) []byte { return append(b, make([]byte, (unit-len(b)%unit)%unit)...) }

// extent is a file in an image.
type extent struct {
	name     string
	at, size int // in sectors and in bytes
}

func (e extent) end() int             { return e.at*sector + e.size }
func (e extent) in(img []byte) []byte { return img[e.at*sector : e.end()] }

// extentsOf returns the files of an image that Image or Renew has built.
func extentsOf(img []byte) (files []extent, err error) {
	if len(img) < directoryAt+blockBytes || len(img) > ImageMax || len(img)%blockBytes != 0 || !bytes.HasPrefix(img[descriptor:], []byte("\x01CD001")) ||
		!bytes.HasPrefix(img[descriptor+40:], []byte("cidata ")) || !bytes.HasPrefix(img[descriptor+156:], record(nil, "\x00", root, sector)) {
		return nil, ErrForeign
	}
	for dir := img[directoryAt:][:sector]; len(dir) > 0 && dir[0] != 0; dir = dir[dir[0]:] {
		if n := int(dir[0]); n < 34 || n > len(dir) || 33+int(dir[32]) > n {
			return nil, ErrForeign
		}
		name, isFile := strings.CutSuffix(string(dir[33:][:dir[32]]), ";1")
		if !isFile {
			continue
		}
		at, size := uint64(binary.LittleEndian.Uint32(dir[2:])), uint64(binary.LittleEndian.Uint32(dir[10:]))
		if at <= root || at*sector+size > uint64(len(img)) {
			return nil, ErrForeign
		}
		files = append(files, extent{strings.ToLower(name), int(at), int(size)})
	}
	return files, nil
}
