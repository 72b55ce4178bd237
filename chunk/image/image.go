// Package image opens disk images in common formats and exposes the raw disk in them.
//
// It takes a file's format from its name or its caller, unpacks compressed files and archives, reads
// other formats through qemu-nbd, and rejects images that depend on other files. It knows nothing
// about volumes or clusters, and writes only its own temporary files.
//
// # Stages of Open
//
//  1. A source that cannot be read twice (a pipe, a URL) is copied to a temporary file (download.go).
//     The checksum is verified if one is given (checksum.go).
//  2. The declared format is compared with the first or last bytes (declared_format.go, format.go).
//     A web page or the description of a VM is rejected (documents.go).
//  3. A compressed file or archive is unpacked (unpack.go), and the result goes back to stage 2.
//  4. An image that refers to another file is rejected (external_files.go). Its author could
//     otherwise copy any file of this machine into the volume.
//  5. qemu-img checks the image and lists its data (qemu_img.go), and qemu-nbd converts what is read
//     (qemu_nbd.go). Their sandbox lets them read nothing else (sandbox.go).
//
// The converted data is taken as the disk. Its format is not detected again. limits.go bounds the
// time and memory of every stage.
//
// A raw image on a web server needs none of these stages, and can be read as a Stream (stream.go).
package image

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// Raw is the format in which the file's bytes are the disk's bytes.
const Raw = "raw"

// Source describes where an image comes from.
type Source struct {
	Path   string                           // "-" reads from In
	In     *os.File                         // standard input
	InName string                           // the name of the file that In delivers; optional
	Format string                           // the required format, such as "qcow2" or "raw.gz"; "" for that of the name
	Say    func(format string, args ...any) // reports slow steps to the user
	Web    bool                             // Path may be an HTTP or HTTPS URL
	SHA256 []byte                           // expected checksum of the file as published; optional
	Busy   func(n int64)                    // called as bytes are downloaded or unpacked; optional
	// NBD opens the default export on a connection, and closes the connection if that fails. An image that
	// is not raw needs it.
	NBD func(context.Context, net.Conn) (Export, error)
	// TrustEnd accepts a piped image that is shorter than its contents declare; see CheckEnd.
	TrustEnd bool
	// KeepFree is the space in bytes that temporary files must leave on their file system; optional.
	KeepFree uint64
	// Daemon lowers the memory for decompression, because others need this process.
	Daemon bool
	// Confidential keeps temporary files in memory, or in the directory of the image, which has the same data.
	Confidential bool
}

// DaemonKeepsFree is KeepFree for a daemon, whose state may be on the same file system.
const DaemonKeepsFree = 2 << 30

// Image is the raw disk of an image. It is safe for concurrent reads.
type Image struct {
	Size int64
	// Downloaded is the SHA-256 of the file as it was downloaded, or nil for a local source.
	Downloaded []byte

	file      *os.File
	converted *converted // nil if file is raw
}

// Open opens an image. The caller must close it, and cannot read it after ctx has ended.
func Open(ctx context.Context, s Source) (*Image, error) {
	if scheme, rest, ok := strings.Cut(s.Path, "://"); ok && scheme == "file" {
		s.Path = rest
	} else if ok && !strings.Contains(scheme, "/") && !(s.Web && IsHTTP(s.Path)) {
		return nil, status.Errorf(status.Invalid, "%[1]s is not a local file: import it with `curl -sSL %[1]s | cairn volume import NAME -`", ids.ShellWord(ShownPath(s.Path)))
	}
	return newOpener(s).image(ctx)
}

func newOpener(s Source) *opener {
	o := &opener{Source: s, name: ShownPath(s.Path), required: declaredByCaller(s.Format)}
	if o.named = declaredByName(o.name); s.Path == "-" {
		o.name, o.named = cmp.Or(s.InName, "standard input"), declaredByName(s.InName)
	}
	return o
}

func (o *opener) image(caller context.Context) (*Image, error) {
	ctx, stop := context.WithCancelCause(caller)
	defer stop(nil)
	o.stop = stop
	f, err := o.open(ctx)
	img := &Image{Downloaded: o.sum, file: f}
	if err == nil && o.format != "" {
		img.converted, err = o.convert(caller, f, o.format)
	}
	if err != nil && f != nil {
		err = errors.Join(err, f.Close())
	}
	switch cause := context.Cause(ctx); {
	case err == nil:
	case cause != nil && caller.Err() == nil:
		return nil, cause
	case o.unmarked && status.Of(err) == status.Corrupt:
		return nil, fmt.Errorf("the server sends no length, so the download may have been cut short: %w", err)
	default:
		return nil, err
	}
	if img.converted != nil {
		img.Size = int64(img.converted.Size())
	} else if img.Size, err = f.Seek(0, io.SeekEnd); err != nil { // works for block devices too
		return nil, errors.Join(fmt.Errorf("cannot determine the size of %s: %w", o.name, err), img.Close())
	}
	if o.cut > 0 {
		img.Size = o.cut
	}
	if img.Size == 0 {
		return nil, errors.Join(status.Errorf(status.Invalid, "%s is empty: there is nothing to import", o.name), img.Close())
	}
	if o.piped || o.unmarked {
		if err := o.CheckEnd(img, img.Size); err != nil {
			return nil, errors.Join(err, img.Close())
		}
	}
	return img, nil
}

// ReadAt implements io.ReaderAt. It fails with status.Corrupt where an image is damaged.
func (i *Image) ReadAt(p []byte, off int64) (int, error) {
	if i.converted != nil {
		return i.converted.ReadAt(p, off)
	}
	return i.file.ReadAt(p, off)
}

// Close implements io.Closer.
func (i *Image) Close() (err error) {
	if i.converted != nil {
		err = i.converted.Close()
	}
	return errors.Join(err, i.file.Close())
}

// Data returns the offset of the first data at or after off, skipping holes. It returns Size if
// there is no more data.
func (i *Image) Data(off int64) int64 {
	if off >= i.Size {
		return i.Size
	}
	if i.converted != nil {
		return min(i.converted.next(off), i.Size)
	}
	at, err := i.file.Seek(off, unix.SEEK_DATA)
	if errors.Is(err, unix.ENXIO) {
		return i.Size
	}
	if err != nil { // a device, or a file system that cannot report holes
		return off
	}
	return min(at, i.Size)
}

// opener holds the state of a call to Open.
type opener struct {
	Source
	name   string    // the image's name in messages
	dir    string    // directory of the temporary files, chosen on demand
	format string    // of the innermost file, if it must be converted
	cut    int64     // end of the disk, if before the end of the file
	sum    []byte    // SHA-256 of a download
	begun  *download // the download, if OpenStream has begun it
	piped  bool      // the source is a pipe or a socket
	stop   context.CancelCauseFunc

	unmarked    bool         // the source is a download whose end the server does not mark
	sourceBytes int64        // the size of the outermost file
	expansion   atomic.Int64 // bytes that may still be unpacked or converted

	named, required declaration // for the file at hand, by its name and by Format
	around          string      // the formats that have been unpacked, as suffixes
}

func (o *opener) busy(n int64) {
	if o.Busy != nil {
		o.Busy(n)
	}
}

// stored notes that a temporary file has grown, and ends the call if too little space is left.
func (o *opener) stored(name, dir string, n int64) {
	o.busy(n)
	if o.KeepFree > 0 && freeBytes(dir) < o.KeepFree {
		o.stop(noSpaceError(name, dir))
	}
}

// open returns a file that holds the raw disk, or an image in o.format.
func (o *opener) open(ctx context.Context) (*os.File, error) {
	f, err := o.openSource(ctx)
	if err == nil {
		if err = o.verify(ctx, f); err != nil {
			return nil, errors.Join(err, f.Close())
		}
	}
	for depth := 0; ; depth++ {
		if required, _ := o.required.outer(); err != nil || required == Raw {
			return f, err
		}
		found, size, ferr := examine(f)
		if ferr != nil {
			return nil, errors.Join(fmt.Errorf("cannot read the image: %w", ferr), f.Close())
		}
		if depth == 0 {
			o.sourceBytes = size
			o.expansion.Store(expansionMax(size))
		}
		form, ferr := o.choose(found, size)
		var next *os.File
		switch {
		case ferr != nil:
			err = ferr
		case form.packed && depth == nestedMax:
			err = o.errLimit("is compressed or archived more than %d levels deep", nestedMax)
		case form.packed:
			o.Say("unpacking %s", o.name)
			o.enter(form.name)
			next, err = o.unpack(ctx, f, form.name)
		case form.refusal != "":
			err = o.refuse(form, f)
		case form.end > 0:
			o.cut = form.end
			return f, nil
		case form.name == Raw:
			if len(found) > 0 {
				o.Say("%s looks like %s, but its name says that it is raw, so its bytes are imported unchanged", o.name, found[0].name)
			}
			return f, o.probe(ctx, f)
		default:
			o.format = form.name
			return f, nil
		}
		f, err = next, errors.Join(err, f.Close())
	}
}

// openSource opens the source. A pipe or URL is copied to a temporary file.
func (o *opener) openSource(ctx context.Context) (*os.File, error) {
	f := o.In
	if o.Web && IsHTTP(o.Path) {
		return o.download(ctx)
	}
	if o.Path != "-" {
		var err error
		if f, err = openFile(ctx, o.Path); err != nil {
			return nil, fmt.Errorf("cannot read the image: %w", err)
		}
	}
	st, err := f.Stat()
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	if st.Mode()&os.ModeDevice != 0 { // a disk, whatever it is called
		o.named = ""
	}
	begun := int64(0) // nonzero if the parent process has already read a prefix of the file
	if o.Path == "-" && st.Mode().IsRegular() {
		if begun, err = f.Seek(0, io.SeekCurrent); err != nil {
			return nil, errors.Join(err, f.Close())
		}
	}
	switch mode := st.Mode(); {
	case begun == 0 && (mode.IsRegular() || mode&os.ModeDevice != 0 && mode&os.ModeCharDevice == 0):
		return f, nil
	case begun > 0, mode&(os.ModeNamedPipe|os.ModeSocket) != 0:
		o.piped = begun == 0
		next, err := o.spoolPipe(ctx, f)
		return next, errors.Join(err, f.Close())
	case mode.IsDir():
		err = status.Errorf(status.Invalid, "%s is a directory: give the path of an image file", o.name)
	default:
		err = status.Errorf(status.Invalid, "%s is not a file, block device or pipe", o.name)
	}
	return nil, errors.Join(err, f.Close())
}

// openFile is os.Open, which waits for the writer of a named pipe. That cannot be canceled, so an
// interrupted command abandons it.
func openFile(ctx context.Context, path string) (*os.File, error) {
	var f *os.File
	opened := make(chan error)
	go func() {
		var err error
		f, err = os.Open(path)
		select {
		case opened <- err:
		case <-ctx.Done():
			_ = f.Close() // nothing was read or written
		}
	}()
	select {
	case err := <-opened:
		return f, err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// temp creates a temporary file in whichever usable directory has the most free space: the image's,
// TMPDIR or /var/tmp.
func (o *opener) temp() (*os.File, error) {
	dirs := []string{o.dir}
	if o.dir == "" {
		dirs = []string{filepath.Dir(o.Path), os.TempDir(), "/var/tmp"}
		if o.Confidential {
			st, _ := os.Lstat(o.Path) // nil for a URL
			regular := o.Path != "-" && st != nil && st.Mode().IsRegular()
			dirs = slices.DeleteFunc(dirs, func(dir string) bool {
				return !(regular && dir == filepath.Dir(o.Path) || dir == os.TempDir() && linux.InMemory(dir))
			})
		}
		slices.SortStableFunc(dirs, func(a, b string) int { return cmp.Compare(freeBytes(b), freeBytes(a)) })
	}
	var err error
	for _, dir := range dirs {
		var f *os.File
		if f, err = createUnlinked(dir); err == nil {
			o.dir = dir
			return f, nil
		}
	}
	if o.Confidential {
		return nil, errors.Join(status.Errorf(status.Conflict, "the volume is to be encrypted, but %s needs a temporary file, which is not: pipe a raw image "+
			"with --format raw and --size, set TMPDIR to a tmpfs, or add --plain-temp", o.name), err)
	}
	return nil, fmt.Errorf("cannot create a temporary file to unpack the image (set TMPDIR): %w", err)
}

func freeBytes(dir string) uint64 {
	var fs unix.Statfs_t
	if unix.Statfs(dir, &fs) != nil {
		return 0
	}
	return fs.Bavail * uint64(fs.Bsize)
}

// createUnlinked creates a file and unlinks it at once, so that a killed process leaves nothing
// behind. It fails on file systems such as SMB, where qemu-img could not reopen that file.
func createUnlinked(dir string) (*os.File, error) {
	f, err := os.CreateTemp(dir, ".cairn-import-")
	if err != nil {
		return nil, err
	}
	if err := os.Remove(f.Name()); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	again, err := os.OpenFile(descriptorPath(f.Fd()), os.O_RDWR, 0)
	if err == nil {
		err = again.Close()
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// noSpaceError returns the error for temporary files that do not fit.
func noSpaceError(name, dir string) error {
	return status.Errorf(status.NoSpace, "not enough free space to unpack %s in %s, the temporary directory with the most space: free some "+
		"space, or set TMPDIR to a directory that can hold the disk's data", name, dir)
}

func (o *opener) errFileTooLarge() error {
	return status.Errorf(status.NoSpace, "%s is larger than a file in %s can be: set TMPDIR to a file system for larger files, such as XFS, or convert it there yourself", o.name, o.dir)
}

// spool copies a stream to a sparse temporary file. A read from r must not block after ctx has ended.
func (o *opener) spool(ctx context.Context, r io.Reader) (*os.File, error) {
	return o.fill(ctx, func(w *sparse) error {
		_, err := io.CopyBuffer(w, &contextReader{ctx, r}, make([]byte, 1<<20))
		return err
	})
}

// fill returns a sparse temporary file that write has written.
func (o *opener) fill(ctx context.Context, write func(*sparse) error) (*os.File, error) {
	f, err := o.temp()
	if err != nil {
		return nil, err
	}
	name, dir := o.name, o.dir
	w := &sparse{f: f, busy: func(n int64) { o.stored(name, dir, n) }}
	if err = write(w); err == nil {
		w.err = f.Truncate(w.end)
	}
	switch {
	case w.end > sizeMax:
		err = o.errTooLarge()
	case errors.Is(w.err, unix.ENOSPC):
		err = noSpaceError(o.name, o.dir)
	case errors.Is(w.err, unix.EFBIG):
		err = o.errFileTooLarge()
	case w.err != nil:
		err = fmt.Errorf("cannot unpack %s: %w", o.name, w.err)
	case err != nil:
		err = o.readError(ctx, err)
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// spoolPipe is spool for a reader that may block. Such a read cannot be canceled, so an interrupted
// command abandons it.
func (o *opener) spoolPipe(ctx context.Context, f *os.File) (*os.File, error) {
	r, w := io.Pipe()
	go func() {
		_, err := io.CopyBuffer(w, struct{ io.Reader }{f}, make([]byte, 1<<20))
		w.CloseWithError(err)
	}()
	defer context.AfterFunc(ctx, func() { r.CloseWithError(nil) })()
	defer r.CloseWithError(nil)
	return o.spool(ctx, r)
}

// sparse writes a file sequentially and leaves holes for blocks of zeros.
type sparse struct {
	f    *os.File
	busy func(n int64)
	end  int64
	err  error
}

var zeros [4096]byte

func (s *sparse) Write(p []byte) (int, error) {
	for i := 0; i < len(p) && s.err == nil; {
		n := min(len(zeros), len(p)-i)
		if !bytes.Equal(p[i:i+n], zeros[:n]) {
			for i+n < len(p) && !bytes.Equal(p[i+n:min(i+n+len(zeros), len(p))], zeros[:min(len(zeros), len(p)-i-n)]) {
				n = min(n+len(zeros), len(p)-i)
			}
			_, s.err = s.f.WriteAt(p[i:i+n], s.end+int64(i))
		}
		i += n
	}
	s.end += int64(len(p))
	s.busy(int64(len(p)))
	if s.end > sizeMax {
		s.err = unix.EFBIG
	}
	return len(p), s.err
}

// contextReader is a reader that fails once its context is done.
type contextReader struct {
	ctx context.Context
	io.Reader
}

func (p *contextReader) Read(b []byte) (int, error) {
	if err := p.ctx.Err(); err != nil {
		return 0, err
	}
	return p.Reader.Read(b)
}

// stickyReader repeats its first error. A bufio.Reader reports an error only once, perhaps to Peek, and
// the next read could then look like the end of the file.
type stickyReader struct {
	read func(p []byte) (int, error)
	err  error
}

func (r *stickyReader) Read(p []byte) (n int, _ error) {
	if r.err == nil {
		n, r.err = r.read(p)
	}
	return n, r.err
}
