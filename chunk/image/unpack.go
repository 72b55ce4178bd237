// This file extracts images from compressed files and archives.

package image

import (
	"archive/tar"
	"archive/zip"
	"bufio"
	"compress/bzip2"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"slices"
	"strings"

	"github.com/klauspost/compress/zstd"
	"github.com/ulikunitz/xz"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// unpack extracts a compressed file or an archive to a temporary file.
func (o *opener) unpack(ctx context.Context, f *os.File, form string) (*os.File, error) {
	var r io.Reader
	var err error
	switch in := bufio.NewReaderSize(io.NewSectionReader(f, 0, 1<<62), 1<<20); form {
	case "gzip":
		r, err = gzip.NewReader(in)
	case "bzip2":
		r = bzip2.NewReader(in)
	case "xz":
		r, err = xz.NewReader(in)
	case "zstd":
		z, zerr := zstd.NewReader(in, zstd.WithDecoderMaxWindow(zstdWindow))
		if zerr == nil {
			defer z.Close()
		}
		r, err = z, zerr
	case "zip":
		return o.unzip(ctx, f)
	case "tar":
		return o.members(ctx, "tar xf", tarMembers(&contextReader{ctx, in}))
	}
	if err != nil {
		return nil, o.damaged(err)
	}
	return o.decompress(ctx, r)
}

// zstdWindow is the window size that `zstd --long=31` needs.
const zstdWindow = 2 << 30

// decompress writes r to a temporary file. A declared tar archive is extracted on the fly, because
// storing it first would take twice the space.
func (o *opener) decompress(ctx context.Context, r io.Reader) (*os.File, error) {
	b := bufio.NewReaderSize(r, headBytes)
	head, err := b.Peek(headBytes)
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, o.damaged(err)
	}
	if form, err := o.choose(recognise(head, nil, 0), 0); err == nil && form.name == "tar" {
		o.enter(form.name)
		return o.members(ctx, "tar xf", tarMembers(&contextReader{ctx, b}))
	}
	return o.spool(ctx, b)
}

func (o *opener) damaged(err error) error {
	return status.Errorf(status.Corrupt, "%s is damaged or truncated (%v): get a new copy", ids.ShellWord(o.name), err)
}

// member returns the next file of an archive, or io.EOF after the last.
type member func() (name string, r io.Reader, err error)

func tarMembers(r io.Reader) member {
	t := tar.NewReader(r)
	return func() (string, io.Reader, error) {
		for {
			h, err := t.Next()
			if err != nil {
				return "", nil, err
			}
			if h.Typeflag == tar.TypeReg || h.Typeflag == tar.TypeGNUSparse {
				return h.Name, t, nil
			}
		}
	}
}

func (o *opener) unzip(ctx context.Context, f *os.File) (*os.File, error) {
	end, err := f.Seek(0, io.SeekEnd)
	if err != nil {
		return nil, err
	}
	z, err := zip.NewReader(f, end)
	if err != nil {
		return nil, o.damaged(err)
	}
	return o.members(ctx, "unzip", func() (string, io.Reader, error) {
		for len(z.File) > 0 {
			m := z.File[0]
			z.File = z.File[1:]
			if m.Flags&1 != 0 {
				return "", nil, status.Errorf(status.Unsupported, "%[1]s is password-protected: unpack it with `unzip %[1]s` and import the image in it", ids.ShellWord(o.name))
			}
			if m.Mode().IsRegular() {
				r, err := m.Open()
				return m.Name, r, err
			}
		}
		return "", nil, io.EOF
	})
}

// diskExtensions are the file name extensions that identify images in archives.
var diskExtensions = []string{".raw", ".img", ".iso", ".qcow2", ".qcow", ".qed", ".vmdk", ".vdi", ".vhd", ".vhdx", ".hdd", ".hds", ".dmg"}

// members extracts the disk image from an archive, which must hold exactly one.
func (o *opener) members(ctx context.Context, command string, next member) (*os.File, error) {
	var disk *os.File
	var disks, others []string
	fail := func(err error) (*os.File, error) {
		if disk != nil {
			err = errors.Join(err, disk.Close())
		}
		return nil, err
	}
	for {
		name, r, err := next()
		if errors.Is(err, io.EOF) && err != io.ErrUnexpectedEOF {
			break
		}
		if err != nil && (status.Of(err) == status.Unsupported || errors.Is(err, ctx.Err())) {
			return fail(err)
		}
		if err != nil {
			return fail(o.damaged(err))
		}
		base := path.Base(strings.ReplaceAll(name, `\`, "/"))
		bare := strings.ToLower(base)
		for _, packed := range []string{".gz", ".xz", ".zst", ".bz2"} {
			bare = strings.TrimSuffix(bare, packed)
		}
		if strings.HasPrefix(base, "._") || !slices.Contains(diskExtensions, path.Ext(bare)) { // ._x is macOS metadata for x
			others = append(others, name)
			continue
		}
		if disks = append(disks, name); disk != nil {
			return fail(status.Errorf(status.Invalid, "%[1]s holds several disks (%[2]s, …): unpack it with `%[3]s %[1]s` and import each", ids.ShellWord(o.name), strings.Join(disks, ", "), command))
		}
		if disk, err = o.spool(ctx, r); err != nil {
			return nil, err
		}
	}
	if disk == nil {
		some := "nothing"
		if len(others) > 0 {
			some = fmt.Sprintf("%q", others[:min(len(others), 3)])
		}
		return nil, status.Errorf(status.Invalid, "%[1]s is an archive with no file named like a disk image (it contains %[2]s): unpack it with `%[3]s %[1]s` and import the image", ids.ShellWord(o.name), some, command)
	}
	o.name, o.named = o.name+" ("+disks[0]+")", declaredByName(disks[0])
	return disk, nil
}
