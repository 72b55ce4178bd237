// This file rejects images that are encrypted or refer to other files.

package image

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"strings"
	"unicode/utf16"

	"github.com/cairnstore/cairn/internal/lazy"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// VHD disk types.
const (
	vhdFixed        = 2
	vhdDifferencing = 4
)

// selfContained rejects an image that is encrypted or refers to another file: a backing file, data
// file, extent or parent. It parses the headers itself, because qemu-img opens some of these files
// even just to report their names.
func selfContained(f io.ReaderAt, format, name string) error {
	h := &header{f: f}
	encrypted, over := false, ""
	switch format {
	case "qcow":
		encrypted, over = h.be32(36) != 0, h.text(h.be64(8), h.be32(16))
	case "qcow2":
		encrypted, over = h.be32(32) != 0, h.text(h.be64(8), h.be32(16))
		const dataFile = 1 << 2 // incompatible feature bit
		if h.be32(4) >= 3 && h.be64(72)&dataFile != 0 {
			return externalFileError(name, "has its data in another file", h.extension(0x44415441))
		}
	case "qed":
		const backingFile = 1 // feature bit
		if h.get(16, 1)[0]&backingFile != 0 {
			over = h.text(uint64(binary.LittleEndian.Uint32(h.get(56, 4))), binary.LittleEndian.Uint32(h.get(60, 4)))
		}
	case "vmdk":
		return h.vmdk(name)
	case "vpc":
		if h.be32(60) == vhdDifferencing {
			over = h.vhdParent()
		}
	}
	switch {
	case h.err != nil:
		return h.err
	case over != "":
		return externalFileError(name, "is an overlay on the backing file", over)
	case encrypted:
		return status.Errorf(status.Unsupported, "%[1]s is encrypted: decrypt it with `qemu-img convert --object secret,id=key,file=KEYFILE --image-opts driver=%[2]s,encrypt.key-secret=key,file.filename=%[1]s -O raw plain.raw` and import plain.raw", ids.ShellWord(name), format)
	}
	return nil
}

// externalFileError returns the error for an image that refers to other files.
func externalFileError(name, how, files string) error {
	return status.Errorf(status.Permission, "%[1]s %[2]s %[3]s: this is refused, because an image could refer to any file on this machine. If "+
		"you trust %[3]s, run `qemu-img convert -O qcow2 %[1]s whole.qcow2` and import whole.qcow2", ids.ShellWord(name), how, ids.ShellWord(files))
}

// header reads the structures at the start of an image. Bytes beyond the end of the file read as
// zeros. A read error is recorded in err, to be checked at the end.
type header struct {
	f   io.ReaderAt
	err error
}

func (h *header) get(off int64, n int) []byte {
	b := make([]byte, n)
	if _, err := h.f.ReadAt(b, off); err != nil && !errors.Is(err, io.EOF) {
		h.err = err
	}
	return b
}

func (h *header) be32(off int64) uint32 { return binary.BigEndian.Uint32(h.get(off, 4)) }
func (h *header) be64(off int64) uint64 { return binary.BigEndian.Uint64(h.get(off, 8)) }

// text reads a file name. Offset 0 means that there is none.
func (h *header) text(off uint64, n uint32) string {
	if off == 0 || n == 0 {
		return ""
	}
	name := string(h.get(int64(off&(1<<62-1)), int(min(n, 1023))))
	if name = strings.TrimRight(name, "\x00"); name == "" {
		name = "a file without a name"
	}
	return name
}

// extension returns the text of a qcow2 header extension.
func (h *header) extension(kind uint32) string {
	at := int64(h.be32(100)) // end of the fixed header
	for range 64 {
		k, n := h.be32(at), h.be32(at+4)
		if k == kind {
			return h.text(uint64(at+8), n)
		}
		if k == 0 {
			break
		}
		at += 8 + (int64(n)+7)/8*8
	}
	return "a file without a name"
}

// extentName matches the file names in a VMDK descriptor: RW 4192256 SPARSE "disk-s001.vmdk"
var extentName = lazy.Regexp(`(?m)^\s*(?:RW|RDONLY|NOACCESS)\s+\d+\s+\w+\s+"([^"]+)"`)

// vmdk accepts only a monolithic VMDK, which embeds its descriptor in the second sector. A
// descriptor that lists other files is either a file of its own, or embedded in a file whose
// capacity is 0.
func (h *header) vmdk(name string) error {
	head, le := h.get(0, 512), binary.LittleEndian
	at, size := int64(0), uint64(0)
	if bytes.HasPrefix(head, []byte("KDMV")) {
		if at, size = 512, le.Uint64(head[12:]); size == 0 {
			at = int64(le.Uint64(head[28:])&(1<<50-1)) * 512
		}
	}
	raw, _, _ := bytes.Cut(h.get(at, 64<<10), []byte{0})
	text := string(raw)
	if h.err != nil {
		return h.err
	}
	if text == "" || bytes.HasPrefix(head, []byte("COWD")) {
		return status.Errorf(status.Invalid, "%s is one file of a multi-file VMDK: run `qemu-img convert -O qcow2 DISK.vmdk whole.qcow2` on the "+
			"small descriptor file, and import whole.qcow2", ids.ShellWord(name))
	}
	if _, parent, ok := strings.Cut(text, "parentFileNameHint"); ok && len(parent) > 2 { // parsed as QEMU does: ="NAME"
		if parent, _, _ = strings.Cut(parent[2:], `"`); parent != "" {
			return externalFileError(name, "is an overlay on the backing file", parent)
		}
	}
	if size > 0 {
		return nil
	}
	var files []string
	for _, m := range extentName().FindAllStringSubmatch(text, 3) {
		files = append(files, m[1])
	}
	return externalFileError(name, "only describes a disk, whose data is in", strings.Join(files, " "))
}

// vhdParent returns the name of a differencing VHD's parent.
func (h *header) vhdParent() string {
	raw := h.get(int64(h.be64(16)&(1<<62-1))+64, 512)
	var name []uint16
	for i := 0; i < len(raw) && (raw[i] != 0 || raw[i+1] != 0); i += 2 {
		name = append(name, binary.BigEndian.Uint16(raw[i:]))
	}
	if len(name) == 0 {
		return "another disk"
	}
	return string(utf16.Decode(name))
}
