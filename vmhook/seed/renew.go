// This file gives an existing seed a new identity.

package seed

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/proto/status"
)

// A renewed image keeps the old files where they are, and has the new ones after them. Only the
// block with the directory decides which count, so an image can be renewed in place: write
// everything else, flush, then write that block. An interrupted renewal leaves the old seed intact.
const (
	DirectoryAt = root * sector // offset of the block with the directory
	BlockBytes  = 2 * sector

	// ImageMax bounds the size of a seed's image.
	ImageMax = 16 << 20
)

// extent is a file in an image.
type extent struct {
	name     string
	at, size int // in sectors and in bytes
}

var errForeign = status.Errorf(status.Corrupt, "it is not a cloud-init seed that cairn has written")

// Renew returns img with the instance ID, the NICs and, unless it is "", the host name of s. The SSH
// keys and the user data stay. The result is a whole number of blocks.
func (s Seed) Renew(img []byte) ([]byte, error) {
	old, err := extentsOf(img)
	if err != nil {
		return nil, err
	}
	var kept []extent
	var added []file
	end := 0
	for _, e := range old {
		end = max(end, e.at*sector+e.size)
		switch e.name {
		case "meta-data":
			added = append(added, file{e.name, s.renewMetaData(img[e.at*sector:][:e.size])})
		case "network-config":
		default:
			kept = append(kept, e)
		}
	}
	if len(added) != 1 {
		return nil, errForeign
	}
	if len(s.Cards) > 0 {
		added = append(added, file{"network-config", networkData(s.Cards)})
	}
	out := padded(bytes.Clone(img[:end]), BlockBytes)
	for _, f := range added {
		kept = append(kept, extent{f.name, len(out) / sector, len(f.data)})
		out = padded(append(out, f.data...), sector)
	}
	out = padded(out, BlockBytes)
	slices.SortFunc(kept, func(a, b extent) int { return strings.Compare(a.name, b.name) })
	dir := record(record(nil, "\x00", root, sector), "\x01", root, sector)
	for _, e := range kept {
		dir = record(dir, strings.ToUpper(e.name)+";1", e.at, e.size)
	}
	if len(dir) > sector {
		return nil, errForeign
	}
	copy(out[DirectoryAt:], padded(dir, sector))
	both32(out[descriptor+80:], len(out)/sector)
	return out, nil
}

func padded(b []byte, unit int) []byte { return append(b, make([]byte, (unit-len(b)%unit)%unit)...) }

func (s Seed) renewMetaData(old []byte) (out []byte) {
	for line := range bytes.Lines(old) {
		switch key, _, _ := bytes.Cut(line, []byte(":")); {
		case string(key) == "instance-id":
			line = fmt.Appendf(nil, "instance-id: %s\n", quoted(s.Instance))
		case string(key) == "local-hostname" && s.Hostname != "":
			line = fmt.Appendf(nil, "local-hostname: %s\n", quoted(s.Hostname))
		}
		out = append(out, line...)
	}
	return out
}

// extentsOf returns the files of an image that Image or Renew has built.
func extentsOf(img []byte) (files []extent, err error) {
	if len(img) < DirectoryAt+BlockBytes || len(img) > ImageMax || !bytes.HasPrefix(img[descriptor:], []byte("\x01CD001")) ||
		!bytes.HasPrefix(img[descriptor+40:], []byte("cidata ")) || !bytes.HasPrefix(img[descriptor+156:], record(nil, "\x00", root, sector)) {
		return nil, errForeign
	}
	for dir := img[DirectoryAt:][:sector]; len(dir) > 0 && dir[0] != 0; dir = dir[dir[0]:] {
		if n := int(dir[0]); n < 34 || n > len(dir) || 33+int(dir[32]) > n {
			return nil, errForeign
		}
		name, isFile := strings.CutSuffix(string(dir[33:][:dir[32]]), ";1")
		if !isFile {
			continue
		}
		at, size := uint64(binary.LittleEndian.Uint32(dir[2:])), uint64(binary.LittleEndian.Uint32(dir[10:]))
		if at <= root || at*sector+size > uint64(len(img)) {
			return nil, errForeign
		}
		files = append(files, extent{strings.ToLower(name), int(at), int(size)})
	}
	return files, nil
}
