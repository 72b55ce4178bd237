// This file formats a volume so that a crash at any point leaves it either formatted or
// recognizably unfinished (docs/dev/adr/0088-atomic-formatting.md).
//
// mkfs writes a sparse image file. The image is copied in three steps, each of them flushed: a
// marker to block 0, all other blocks, and then block 0. That block holds the superblock of both
// ext4 and XFS, so one atomic write removes the marker and makes the file system valid.

package csi

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"os"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	blockBytes = int64(ids.BlockSize)
	copyBytes  = 1 << 20 // read at a time
)

// markerText begins the marker. It is followed by the number of bytes that the format writes
// outside block 0, as a little-endian uint64, and by zeros.
const markerText = "cairn: the CSI driver has not finished formatting this volume\n"

func marker(planned int64) []byte {
	b := make([]byte, blockBytes)
	binary.LittleEndian.PutUint64(b[copy(b, markerText):], uint64(planned))
	return b
}

// parseMarker reports whether a block is a marker, without a byte changed.
func parseMarker(block []byte) (planned int64, ok bool) {
	planned = int64(binary.LittleEndian.Uint64(block[len(markerText):]))
	return planned, bytes.Equal(block, marker(planned))
}

// span is a range of bytes.
type span struct{ from, to int64 }

// disk is a volume's device, or an image file.
type disk struct {
	file interface {
		io.ReaderAt
		io.WriterAt
		Sync() error
	}
	size int64
	// allocated returns ascending ranges, outside which the range that it is given reads as zeros.
	allocated func(span) ([]span, error)
}

func (d disk) head() ([]byte, error) {
	b := make([]byte, blockBytes)
	_, err := d.file.ReadAt(b, 0)
	return b, err
}

// setHead writes block 0 durably, after everything that was written before.
func (d disk) setHead(b []byte) error {
	if err := d.file.Sync(); err != nil {
		return err
	}
	if _, err := d.file.WriteAt(b, 0); err != nil {
		return err
	}
	return d.file.Sync()
}

// scanBytes is the range of one call of disk.allocated.
const scanBytes = 1 << 30

// eachBlock calls f for every block after block 0 that is not all zeros.
func (d disk) eachBlock(f func(at int64, block []byte) error) error {
	buf := make([]byte, min(copyBytes, d.size))
	for from := blockBytes; from < d.size; from += scanBytes {
		spans, err := d.allocated(span{from, min(from+scanBytes, d.size)})
		if err != nil {
			return err
		}
		for _, s := range spans {
			for at := s.from; at < s.to; at += copyBytes {
				if err := d.eachBlockIn(buf[:min(copyBytes, s.to-at)], at, f); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

func (d disk) eachBlockIn(buf []byte, at int64, f func(int64, []byte) error) error {
	_, err := d.file.ReadAt(buf, at)
	for err == nil && len(buf) > 0 {
		n := min(blockBytes, int64(len(buf)))
		if !isZero(buf[:n]) {
			err = f(at, buf[:n])
		}
		at, buf = at+n, buf[n:]
	}
	return err
}

func isZero(b []byte) bool { return bytes.Count(b, []byte{0}) == len(b) }

// errHasData refuses to format a volume.
var errHasData = status.Errorf(status.Held, "the volume has data but no intact ext4 or XFS superblock, so it was neither formatted nor changed. "+
	"If no pod has ever used the claim, an earlier release of the driver was interrupted while formatting it: delete the claim and create it again. "+
	"Otherwise use it with volumeMode Block, restore a snapshot, or attach it with `cairn device attach` and repair it with e2fsck or xfs_repair")

// blank makes sure that a disk has only zeros after block 0. It erases what an unfinished format
// has written, and returns errHasData if it finds anything else.
func (d disk) blank() error {
	head, err := d.head()
	if err != nil {
		return err
	}
	allowed, unfinished := parseMarker(head)
	if !unfinished && !isZero(head) {
		return errHasData
	}
	var found []span // bounded by allowed
	err = d.eachBlock(func(at int64, block []byte) error {
		n := int64(len(block))
		if allowed -= n; allowed < 0 {
			return errHasData
		}
		found = append(found, span{at, at + n})
		return nil
	})
	if err != nil {
		return err
	}
	zeros := make([]byte, blockBytes)
	for _, s := range found {
		if _, err := d.file.WriteAt(zeros[:s.to-s.from], s.from); err != nil {
			return err
		}
	}
	return nil
}

// install copies an image to a blank disk.
func (d disk) install(image disk) error {
	head, err := image.head()
	if err != nil {
		return err
	}
	var planned int64
	err = image.eachBlock(func(_ int64, block []byte) error {
		planned += int64(len(block))
		return nil
	})
	if err != nil {
		return err
	}
	if err := d.setHead(marker(planned)); err != nil {
		return err
	}
	err = image.eachBlock(func(at int64, block []byte) error {
		_, err := d.file.WriteAt(block, at)
		return err
	})
	if err != nil {
		return err
	}
	return d.setHead(head)
}

// abandonFormat undoes an unfinished format, if there is one, before a pod gets the raw device.
// Otherwise the marker could outlast the pod's writes.
func (d disk) abandonFormat() error {
	head, err := d.head()
	if _, unfinished := parseMarker(head); err != nil || !unfinished {
		return err
	}
	if err := d.blank(); err != nil && err != errHasData {
		return err
	}
	return d.setHead(make([]byte, blockBytes))
}

// maxImage is the largest image, which kubelet's own file system must allow as a file size. The
// file system of a larger volume grows once it is mounted.
const maxImage = 8 << 40

// newImage returns an empty file without a name, in a directory if possible, or else in memory.
func newImage(dir string, size int64) (*os.File, error) {
	f, err := os.OpenFile(dir, unix.O_TMPFILE|os.O_RDWR, 0o600)
	if errors.Is(err, unix.EOPNOTSUPP) {
		var fd int
		fd, err = unix.MemfdCreate("image", unix.MFD_CLOEXEC)
		f = os.NewFile(uintptr(fd), "image")
	}
	if err != nil {
		return nil, err
	}
	if err := f.Truncate(size); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// sparseDisk returns a regular file as a disk.
func sparseDisk(f *os.File, size int64) disk {
	return disk{file: f, size: size, allocated: func(in span) (spans []span, err error) {
		for at := in.from; at < in.to; {
			from, err := f.Seek(at, unix.SEEK_DATA)
			if errors.Is(err, unix.ENXIO) || err == nil && from >= in.to {
				break
			}
			if err == nil {
				at, err = f.Seek(from, unix.SEEK_HOLE)
			}
			if err != nil {
				return nil, err
			}
			at = min((at+blockBytes-1)/blockBytes*blockBytes, in.to)
			spans = append(spans, span{from / blockBytes * blockBytes, at})
		}
		return spans, nil
	}}
}
