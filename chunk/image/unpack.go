// This file extracts images from compressed files and archives.

package image

import (
	"bufio"
	"compress/bzip2"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"

	"github.com/klauspost/compress/zstd"
	"github.com/ulikunitz/xz"
	"github.com/ulikunitz/xz/lzma"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// scan reports the progress of a pass over a file that yields nothing, so that its task does not count as stalled.
func (o *opener) scan(r io.Reader) *bufio.Reader {
	var unreported int64
	return bufio.NewReader(&stickyReader{read: func(p []byte) (int, error) {
		n, err := r.Read(p)
		if unreported += int64(n); unreported >= scanReportEvery {
			o.busy(unreported)
			unreported = 0
		}
		return n, err
	}})
}

const scanReportEvery = 64 << 20 // bytes

// unpack extracts a compressed file or an archive to a temporary file.
func (o *opener) unpack(ctx context.Context, f *os.File, form string) (*os.File, error) {
	fromStart := func() *bufio.Reader {
		return bufio.NewReaderSize(&contextReader{ctx, io.NewSectionReader(f, 0, 1<<62)}, 1<<20)
	}
	size, err := f.Seek(0, io.SeekEnd)
	if err != nil {
		return nil, err
	}
	in := &packedInput{r: fromStart()}
	in.unread.Store(size)
	packed := bufio.NewReaderSize(in, readAhead)
	var r io.Reader
	switch form {
	case "gzip":
		r, err = gzip.NewReader(packed)
	case "bzip2":
		r, err = bzip2.NewReader(packed), o.forecastBzip2(f, o.scan(fromStart()))
	case "xz":
		if err = o.countXZBlocks(o.scan(fromStart())); err == nil {
			r, err = xz.ReaderConfig{DictCap: o.window()}.NewReader(packed)
		}
	case "zstd": // a frame of a single segment has no window, so it needs the second option
		z, zerr := zstd.NewReader(packed, zstd.WithDecoderMaxWindow(uint64(o.window())), zstd.WithDecoderMaxMemory(uint64(o.window())))
		if zerr == nil {
			defer z.Close()
		}
		r, err = z, zerr
	case "zip":
		return o.unzip(ctx, f, size)
	case "tar":
		return o.members(ctx, "tar xf", o.tarMembers(in.r))
	}
	if err != nil {
		return nil, o.readError(ctx, err)
	}
	return o.decompress(ctx, o.expanded(ctx, r, in))
}

// padded are the errors for bytes that follow a complete stream. bsdtar pads what it writes to a pipe.
var padded = []error{gzip.ErrHeader, zstd.ErrMagicMismatch, bzip2.StructuralError("bad magic value in continuation file")}

// decompress writes r to a temporary file. A declared tar archive is extracted on the fly, because
// storing it first would take twice the space.
func (o *opener) decompress(ctx context.Context, r io.Reader) (*os.File, error) {
	b := bufio.NewReaderSize(r, 64<<10)
	head, err := b.Peek(headBytes)
	if form, ferr := o.choose(recognise(head, nil, 0), 0); ferr != nil || form.name != "tar" {
		if err != nil && err != io.EOF {
			return nil, o.readError(ctx, err)
		}
		return o.spool(ctx, b)
	}
	o.enter("tar")
	next := o.tarMembers(b)
	return o.members(ctx, "tar xf", func() (member, error) {
		m, err := next()
		if err == io.EOF { // the checksum of the stream follows the end of the archive
			if _, err := io.Copy(io.Discard, b); err != nil && !slices.Contains(padded, err) {
				return m, err
			}
		}
		return m, err
	})
}

// readError tells damage from the other reasons why a stream cannot be read.
func (o *opener) readError(ctx context.Context, err error) error {
	_, explained := errors.AsType[*status.Error](err)
	_, dictionary := errors.AsType[*lzma.ErrDictSize](err)
	_, file := errors.AsType[*fs.PathError](err)
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case explained:
		return err
	case dictionary, errors.Is(err, zstd.ErrWindowSizeExceeded), errors.Is(err, zstd.ErrDecoderSizeExceeded):
		return o.errWindow()
	case file:
		return fmt.Errorf("cannot read the image: %w", err)
	}
	return o.damaged(err)
}

func (o *opener) damaged(err error) error {
	return status.Errorf(status.Corrupt, "%s is damaged or truncated (%v): get a new copy", ids.ShellWord(o.name), err)
}

// member is an entry of an archive.
type member struct {
	name    string
	size    uint64
	extract func(*sparse) error // nil unless it is a regular file; valid until the next member is read
}

// diskExtensions are the file name extensions that identify images in archives.
var diskExtensions = []string{".raw", ".img", ".iso", ".qcow2", ".qcow", ".qed", ".vmdk", ".vdi", ".vhd", ".vhdx", ".hdd", ".hds", ".dmg"}

func namedLikeDisk(name string) bool {
	base := strings.ToLower(path.Base(strings.ReplaceAll(name, `\`, "/")))
	for _, packed := range []string{".gz", ".xz", ".zst", ".bz2"} {
		base = strings.TrimSuffix(base, packed)
	}
	return !strings.HasPrefix(base, "._") && slices.Contains(diskExtensions, path.Ext(base)) // ._x is macOS metadata for x
}

// members extracts the disk image from an archive, which must hold exactly one. next returns io.EOF
// after the last member.
func (o *opener) members(ctx context.Context, command string, next func() (member, error)) (*os.File, error) {
	var disk *os.File
	var name string
	var others []string
	for count := 1; ; count++ {
		m, err := next()
		if err == io.EOF {
			break
		}
		switch {
		case err != nil || ctx.Err() != nil:
			err = o.readError(ctx, err)
		case count > membersMax:
			err = o.errTooManyMembers()
		case len(m.name) > nameMax:
			err = o.errLimit("has a member whose name is longer than %d bytes", nameMax)
		case m.extract == nil:
		case m.size > sizeMax:
			err = o.errTooLarge()
		case !namedLikeDisk(m.name):
			others = append(others, m.name)[:min(len(others)+1, 3)]
		case disk != nil:
			err = status.Errorf(status.Invalid, "%[1]s holds several disks (%[2]s, %[3]s, …): unpack it with `%[4]s %[1]s` and import each", ids.ShellWord(o.name), name, m.name, command)
		default:
			name = m.name
			disk, err = o.fill(ctx, m.extract)
		}
		if err != nil && disk != nil {
			err = errors.Join(err, disk.Close())
		}
		if err != nil {
			return nil, err
		}
	}
	if disk == nil {
		some := "nothing"
		if len(others) > 0 {
			some = fmt.Sprintf("%.200q", others)
		}
		return nil, status.Errorf(status.Invalid, "%[1]s is an archive with no file named like a disk image (it contains %[2]s): unpack it with `%[3]s %[1]s` and import the image", ids.ShellWord(o.name), some, command)
	}
	o.name, o.named = o.name+" ("+name+")", declaredByName(name)
	return disk, nil
}
