// This file states what an image may cost. docs/reference/limits.md has the same figures.

package image

import (
	"context"
	"fmt"
	"io"
	"sync/atomic"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	sizeMax         = 1 << 50  // bytes of a disk or a file, as of the largest volume
	nestedMax       = 4        // levels of archives and compression; a compressed tar archive is one
	membersMax      = 100_000  // of an archive
	nameMax         = 4096     // bytes of a member's name
	tarHeadersMax   = 1 << 20  // bytes that precede a member's data, with its sparse map; archive/tar reads no longer map
	zipDirectoryMax = 16 << 20 // bytes
	xzBlocksMax     = 1 << 20  // the decoder keeps a record of each

	windowMax       = 2 << 30   // bytes of history of zstd and xz, as `zstd --long=31` needs
	daemonWindowMax = 128 << 20 // enough for every compression level of both

	// All levels together may yield expansionBase bytes, and expansionRatio for each byte of the source.
	// One level of gzip, xz or zstd stays below that ratio even for zeros; for bzip2 see bzip2.go. The holes of a sparse
	// member or a converted image cost nothing, and do not count.
	expansionBase  = 64 << 30
	expansionRatio = 40_000

	forecastEvery = 256 << 20 // bytes of output
	readAhead     = 4096      // bytes of input that are buffered for a decompressor
)

func expansionMax(sourceBytes int64) int64 {
	return expansionBase + expansionRatio*min(sourceBytes, nestedMax*sizeMax/expansionRatio)
}

// qemuLimits returns the limits of one run of qemu-img or qemu-nbd on a file.
func qemuLimits(fileBytes int64) processLimits {
	return processLimits{memoryBytes: 2 << 30, cpuSeconds: 60 + uint64(fileBytes)>>20}
}

// expand counts bytes that are unpacked or converted.
func (o *opener) expand(n int64) error {
	if o.expansion.Add(-n) < 0 {
		return o.errExpansion()
	}
	return nil
}

// packedInput is the input of a decompressor, which may read it on another goroutine.
type packedInput struct {
	r      io.Reader
	unread atomic.Int64
}

func (in *packedInput) Read(p []byte) (int, error) {
	n, err := in.r.Read(p)
	in.unread.Add(-int64(n))
	return n, err
}

// expanded counts the output of a decompressor, and fails once ctx is done. It also fails as soon as the rest
// of in would exceed the limit at the rate of the last forecastEvery bytes, because reaching the limit takes
// minutes. Zeros say nothing about the data that follows them. That data cannot be much larger than the source,
// so the forecast leaves out twice its size, and never concerns the outermost level.
func (o *opener) expanded(ctx context.Context, r io.Reader, in *packedInput) io.Reader {
	output, before := 0, in.unread.Load()
	return &contextReader{ctx, &stickyReader{read: func(p []byte) (int, error) {
		n, err := r.Read(p)
		if over := o.expand(int64(n)); over != nil {
			return 0, over
		}
		if output += n; output >= forecastEvery {
			unread := in.unread.Load()
			rate := float64(output) / float64(before-unread+readAhead)
			if rate*float64(unread-2*o.sourceBytes) > float64(o.expansion.Load()) {
				return 0, o.errExpansion()
			}
			output, before = 0, unread
		}
		return n, err
	}}}
}

func (o *opener) errExpansion() error {
	return o.errLimit("expands to more than %s plus %d times its size", ids.FormatSize(expansionBase), expansionRatio)
}

func (o *opener) window() int {
	if o.Daemon {
		return daemonWindowMax
	}
	return windowMax
}

// errWindow is Unsupported, so that a command tries what its task could not do.
func (o *opener) errWindow() error {
	advice := "decompress it yourself and import the result"
	if o.Daemon {
		advice = "import it with the command line, which allows " + ids.FormatSize(windowMax)
	}
	return status.Errorf(status.Unsupported, "%s needs more than %s of memory to decompress, which is the limit: %s", ids.ShellWord(o.name), ids.FormatSize(uint64(o.window())), advice)
}

func (o *opener) errTooLarge() error {
	return status.Errorf(status.Invalid, "%s holds more than 1 PiB, which is the limit of a volume: check that it is the right file", ids.ShellWord(o.name))
}

func (o *opener) errTooManyMembers() error {
	return o.errLimit("has more than %d members", membersMax)
}

func (o *opener) errLimit(format string, args ...any) error {
	return status.Errorf(status.Invalid, "%s %s, which is the limit: if you trust it, unpack it yourself and import the raw disk", ids.ShellWord(o.name), fmt.Sprintf(format, args...))
}
