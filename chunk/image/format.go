// This file lists the formats that a file's magic bytes fit. declared_format.go chooses among them.

package image

import (
	"bytes"
	"encoding/binary"
	"io"
	"os"
	"slices"
	"strings"
)

// fileFormat describes a file's format and how to read it.
type fileFormat struct {
	name string // as qemu-img names it
	// At most one of these is set. With none, qemu-nbd converts the file unless it is Raw.
	packed  bool   // compressed or archived; see unpack.go
	end     int64  // raw data up to this offset, followed by a footer
	refusal string // error text if the format is unsupported; %[1]s is the image

	document *document // with a refusal: the file is text, and no disk
}

// signature identifies a format by magic bytes at an offset.
type signature struct {
	at    int // negative offsets count from the end
	magic string
	fileFormat
}

// headBytes is how much of a file is read to detect its format.
const headBytes = 4096

// signatures are ordered by priority.
var signatures = []signature{
	{0, "QFI\xfb\x00\x00\x00\x01", fileFormat{name: "qcow"}},
	{0, "QFI\xfb", fileFormat{name: "qcow2"}},
	{0, "QED\x00", fileFormat{name: "qed"}},
	{0, "KDMV", fileFormat{name: "vmdk"}},
	{0, "COWD", fileFormat{name: "vmdk"}},
	{0, "conectix", fileFormat{name: "vpc"}},
	{0, "vhdxfile", fileFormat{name: "vhdx"}},
	{0, "WithoutFreeSpace", fileFormat{name: "parallels"}},
	{0, "WithouFreSpacExt", fileFormat{name: "parallels"}},
	{0, "Bochs Virtual HD Image", fileFormat{name: "bochs"}},
	{0, "#!/bin/sh\n#V2.0 Format\nmodprobe cloop", fileFormat{name: "cloop"}},

	{0, "\x1f\x8b\x08", fileFormat{name: "gzip", packed: true}},
	{4, "1AY&SY", fileFormat{name: "bzip2", packed: true}},
	{0, "\xfd7zXZ\x00", fileFormat{name: "xz", packed: true}},
	{0, "\x28\xb5\x2f\xfd", fileFormat{name: "zstd", packed: true}},
	{0, "\x50\x2a\x4d\x18", fileFormat{name: "zstd", packed: true}}, // a skippable frame, with which pzstd starts
	{0, "PK\x03\x04", fileFormat{name: "zip", packed: true}},

	// A compressed disk can have a guest's bytes at these offsets.
	{64, "\x7f\x10\xda\xbe", fileFormat{name: "vdi"}},
	{257, "ustar", fileFormat{name: "tar", packed: true}},
	{-512, "koly\x00\x00\x00\x04", fileFormat{name: "dmg"}},

	{0, "LUKS\xba\xbe", fileFormat{name: "luks", refusal: "%[1]s is encrypted (LUKS). Decrypt it with `qemu-img convert --object secret,id=key,file=KEYFILE " +
		"--image-opts driver=luks,key-secret=key,file.filename=%[1]s -O raw plain.raw` and import plain.raw; " +
		"or, if the guest unlocks it itself, import it with --format raw"}},
	{0, "encrcdsa", fileFormat{name: "an encrypted dmg", refusal: "%[1]s is encrypted: decrypt it on a Mac with `hdiutil convert %[1]s -format UDTO -o plain` and import plain.cdr"}},
	{0, "sprs", fileFormat{name: "a macOS sparse image", refusal: unpackWith("hdiutil convert %[1]s -format UDTO -o plain", "plain.cdr")}},
	{0, "\x3a\xff\x26\xed", fileFormat{name: "an Android sparse image", refusal: unpackWith("simg2img %[1]s plain.raw", "plain.raw")}},
	{0, "VMA\x00", fileFormat{name: "a Proxmox backup", refusal: unpackWith("vma extract %[1]s disks", "disks/disk-….raw")}},
	{0, "partclone-image", fileFormat{name: "a partclone image", refusal: unpackWith("partclone.restore -C -s %[1]s -O plain.raw", "plain.raw")}},
	{0, "MSWIM\x00\x00\x00", fileFormat{name: "wim", refusal: "%[1]s is a Windows installation archive (WIM), not a disk: import the ISO it came in, or a disk that it was applied to"}},
	{0, "d8:announce", fileFormat{name: "a torrent", refusal: "%[1]s is a torrent, not a disk: download the image with a BitTorrent client, and import that"}},
	{0, "EVF\x09\x0d\x0a\xff\x00", fileFormat{name: "ewf", refusal: unpackWith("ewfexport -t plain %[1]s", "plain.raw")}},
	{0, "7z\xbc\xaf\x27\x1c", fileFormat{name: "7z", refusal: unpackWith("7z x %[1]s", "the image in it")}},
	{0, "Rar!\x1a\x07", fileFormat{name: "rar", refusal: unpackWith("unrar x %[1]s", "the image in it")}},
	{0, "\x04\x22\x4d\x18", fileFormat{name: "lz4", refusal: unpackWith("lz4 -d %[1]s plain", "plain")}},
	{0, "\x89LZO\x00", fileFormat{name: "lzop", refusal: unpackWith("lzop -d %[1]s -o plain", "plain")}},
	{0, "LZIP", fileFormat{name: "lzip", refusal: unpackWith("lzip -dk %[1]s", "the resulting file")}},
	{0, "\x5d\x00\x00\x80\x00\xff\xff\xff\xff\xff\xff\xff\xff", fileFormat{name: "lzma", refusal: unpackWith("xz --format=lzma -dc %[1]s > plain", "plain")}},
	{0, "\x1f\x9d", fileFormat{name: "compress", refusal: unpackWith("gzip -dc %[1]s > plain", "plain")}},
}

func unpackWith(command, result string) string {
	return "%[1]s is in an unsupported archive or compression format: unpack it with `" + command + "` and import " + result
}

// examine returns the formats that a file's contents fit, and its size.
func examine(f *os.File) ([]fileFormat, int64, error) {
	head := make([]byte, headBytes)
	n, err := f.ReadAt(head, 0)
	if err != nil && err != io.EOF {
		return nil, 0, err
	}
	size, err := f.Seek(0, io.SeekEnd)
	if err != nil {
		return nil, 0, err
	}
	var tail []byte
	if size >= tailBytes {
		tail = make([]byte, tailBytes)
		if _, err := f.ReadAt(tail, size-tailBytes); err != nil && err != io.EOF {
			return nil, 0, err
		}
	}
	return recognise(head[:n], tail, size), size, nil
}

// recognise returns the formats other than Raw that a file's first and last bytes and its size fit.
func recognise(head, tail []byte, size int64) (found []fileFormat) {
	for _, s := range signatures {
		part := head
		at := s.at
		if at < 0 {
			part, at = tail, len(tail)+at
		}
		if at >= 0 && at < len(part) && bytes.HasPrefix(part[at:], []byte(s.magic)) {
			found = append(found, s.fileFormat)
		}
	}
	if isDescriptor(head) {
		found = append(found, fileFormat{name: "vmdk"})
	}
	if n := fixedVHD(tail, size); n > 0 { // its first bytes are a guest's
		found = append(slices.DeleteFunc(found, func(f fileFormat) bool { return f.name == "vpc" }), fileFormat{name: "vpc", end: n})
	}
	if d := documentOf(head, size); d != nil && found == nil {
		return []fileFormat{d.format()}
	}
	return found
}

// isDescriptor reports whether head starts a VMDK descriptor, a text file that lists the data
// files. QEMU treats any file as one whose first line, after comments and blank lines, starts with
// "version=".
func isDescriptor(head []byte) bool {
	if bytes.Contains(head[:min(len(head), 64)], []byte("Disk DescriptorFile")) {
		return true
	}
	for line := range strings.Lines(string(head)) {
		if text := strings.TrimSpace(line); text != "" && !strings.HasPrefix(text, "#") {
			return strings.HasPrefix(text, "version=")
		}
	}
	return false
}

// fixedVHD returns the size of the raw data that precedes the footer of a fixed VHD, or 0 if the
// file is not one.
func fixedVHD(footer []byte, size int64) int64 {
	if len(footer) != 512 || !bytes.HasPrefix(footer, []byte("conectix")) || binary.BigEndian.Uint32(footer[60:]) != vhdFixed {
		return 0
	}
	sum := uint32(0)
	for i, b := range footer {
		if i < 64 || i >= 68 { // skip the checksum field
			sum += uint32(b)
		}
	}
	disk := int64(binary.BigEndian.Uint64(footer[48:]))
	if ^sum != binary.BigEndian.Uint32(footer[64:]) || disk <= 0 || disk > size-512 {
		return 0
	}
	return disk
}
