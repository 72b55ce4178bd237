// This file finds the data in a VHDX image, which QEMU maps as if it had no holes.

package image

import (
	"bufio"
	"encoding/binary"
	"errors"
	"io"
)

// The GUIDs of two regions and two metadata items of MS-VHDX, as they are stored.
const (
	vhdxBlockTable = "\x66\x77\xc2\x2d\x23\xf6\x00\x42\x9d\x64\x11\x5e\x9b\xfd\x4a\x08"
	vhdxMetadata   = "\x06\xa2\x7c\x8b\x90\x47\x9a\x4b\xb8\xfe\x57\x5f\x05\x0f\x88\x6e"
	vhdxBlockSize  = "\x37\x67\xa1\xca\x36\xfa\x43\x4d\xb3\xb6\x33\xf0\xaa\x44\xe7\x6b"
	vhdxSectorSize = "\x1d\xbf\x41\x81\x6f\xa9\x09\x47\xba\x47\xf2\x33\xa8\xfa\xab\x5f"
)

const (
	vhdxRegions    = 192 << 10 // the offset of the table that QEMU reads
	vhdxTableBytes = 64 << 10
	vhdxEntryBytes = 32
)

// vhdxFind returns the 8 bytes that follow a GUID in count entries, or 0.
func vhdxFind(entries []byte, count int, guid string) uint64 {
	for ; count > 0 && len(entries) >= vhdxEntryBytes; count, entries = count-1, entries[vhdxEntryBytes:] {
		if string(entries[:16]) == guid {
			return binary.LittleEndian.Uint64(entries[16:])
		}
	}
	return 0
}

// mapVHDX passes each block of a disk of size bytes to add, unless it reads as zeros. QEMU must have opened
// the image, which checks these tables and refuses an image with a parent or with a log to replay.
func (o *opener) mapVHDX(f io.ReaderAt, size int64, add func(mapEntry) error) error {
	h, le := &header{f: f}, binary.LittleEndian
	regions := h.get(vhdxRegions, vhdxTableBytes)
	region := func(guid string) int64 {
		return int64(vhdxFind(regions[16:], int(le.Uint32(regions[8:])), guid) & (1<<62 - 1))
	}
	metadata, table := region(vhdxMetadata), region(vhdxBlockTable)
	items := h.get(metadata, vhdxTableBytes)
	item := func(guid string) int64 {
		return int64(le.Uint32(h.get(metadata+int64(uint32(vhdxFind(items[32:], int(le.Uint16(items[10:])), guid))), 4)))
	}
	block, sector := item(vhdxBlockSize), item(vhdxSectorSize)
	if h.err != nil {
		return h.err
	}
	if table == 0 || block < 1<<20 || block > 256<<20 || sector != 512 && sector != 4096 {
		return o.damaged(errors.New("it has no valid table of blocks"))
	}
	group := sector << 23 / block // each group of blocks is followed by the entry of a bitmap
	in := bufio.NewReaderSize(io.NewSectionReader(f, table, 1<<40), 1<<20)
	var entry [8]byte
	for i, start := int64(1), int64(0); start < size; i++ {
		if _, err := io.ReadFull(in, entry[:]); err != nil {
			return o.damaged(err)
		}
		if i%(group+1) == 0 {
			continue
		}
		if state := entry[0] & 7; state > 3 && state != 5 { // those have no payload
			if err := add(mapEntry{Start: start, Length: min(block, size-start)}); err != nil {
				return err
			}
		}
		start += block
	}
	return nil
}
