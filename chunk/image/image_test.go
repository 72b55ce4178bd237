package image

import (
	"archive/tar"
	"archive/zip"
	"bytes"
	"compress/gzip"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/klauspost/compress/zstd"
	"github.com/ulikunitz/xz"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/status"
)

// folder is a test's working directory.
type folder struct {
	t   *testing.T
	dir string
}

// disk is the content of the test images: data, a hole, data.
var disk = func() []byte {
	b, rng := make([]byte, 3<<20), rand.NewChaCha8([32]byte{1})
	copy(b, "the disk")
	for _, part := range [][]byte{b[8:70_000], b[2<<20 : 2<<20+100_000]} {
		if _, err := rng.Read(part); err != nil {
			panic(err)
		}
	}
	return b
}()

func newFolder(t *testing.T) *folder {
	f := &folder{t, t.TempDir()}
	f.write("d.raw", disk)
	return f
}

func (f *folder) at(name string) string { return filepath.Join(f.dir, name) }

func (f *folder) write(name string, b []byte) {
	f.t.Helper()
	if err := os.WriteFile(f.at(name), b, 0o600); err != nil {
		f.t.Fatal(err)
	}
}

func (f *folder) read(name string) []byte {
	f.t.Helper()
	b, err := os.ReadFile(f.at(name))
	if err != nil {
		f.t.Fatal(err)
	}
	return b
}

// run runs a shell script that uses qemu-img in the folder.
func (f *folder) run(command string) {
	f.t.Helper()
	testenv.Programs(f.t, "sh", "qemu-img")
	cmd := exec.Command("sh", "-ec", command)
	cmd.Dir = f.dir
	if out, err := cmd.CombinedOutput(); err != nil {
		f.t.Fatalf("%s: %v: %s", command, err, out)
	}
}

func openExport(ctx context.Context, c net.Conn) (Export, error) { return nbdclient.Open(ctx, c, "") }

// open returns the raw disk of an image and checks that no temporary files remain.
func (f *folder) open(s Source) ([]byte, error) {
	f.t.Helper()
	before, err := os.ReadDir(f.dir)
	if err != nil {
		f.t.Fatal(err)
	}
	s.Say, s.NBD = f.t.Logf, openExport
	img, err := Open(f.t.Context(), s)
	var b []byte
	if err == nil {
		b, err = io.ReadAll(io.NewSectionReader(img, 0, img.Size))
		err = errors.Join(err, img.Close())
	}
	if after, derr := os.ReadDir(f.dir); derr != nil || len(after) != len(before) {
		f.t.Errorf("%s: %d files before, %d after, %v", s.Path, len(before), len(after), derr)
	}
	return b, err
}

func zipOf(t *testing.T, name string, b []byte) []byte {
	var out bytes.Buffer
	z := zip.NewWriter(&out)
	w, err := z.Create(name)
	if err == nil {
		_, err = w.Write(b)
	}
	if err = errors.Join(err, z.Close()); err != nil {
		t.Fatal(err)
	}
	return out.Bytes()
}

func tarOf(t *testing.T, files ...string) []byte {
	var out bytes.Buffer
	w := tar.NewWriter(&out)
	for i := 0; i < len(files); i += 2 {
		if err := w.WriteHeader(&tar.Header{Name: files[i], Mode: 0o600, Size: int64(len(files[i+1]))}); err != nil {
			t.Fatal(err)
		}
		if _, err := io.WriteString(w, files[i+1]); err != nil {
			t.Fatal(err)
		}
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return out.Bytes()
}

// packed writes b through w, which writes to out.
func packed(t *testing.T, out *bytes.Buffer, w io.WriteCloser, err error, b []byte) []byte {
	t.Helper()
	if err == nil {
		_, err = w.Write(b)
	}
	if err != nil {
		t.Fatal(err)
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return out.Bytes()
}

func gz(t *testing.T, b []byte) []byte {
	var out bytes.Buffer
	return packed(t, &out, gzip.NewWriter(&out), nil, b)
}

func xzOf(t *testing.T, b []byte) []byte {
	var out bytes.Buffer
	w, err := xz.NewWriter(&out)
	return packed(t, &out, w, err, b)
}

func zstdOf(t *testing.T, b []byte) []byte {
	var out bytes.Buffer
	w, err := zstd.NewWriter(&out)
	return packed(t, &out, w, err, b)
}

// smallBzip2 is "the disk" and 64 KiB of zeros. The standard library cannot write bzip2.
const smallBzip2 = "\x42\x5a\x68\x39\x31\x41\x59\x26\x53\x59\xb2\xdd\x8c\x9f\x00\x02\x06\x51\x80\xc0\x00\x40\x00\x06\x68\x0c\x00\x00\x08\x20\x00\x31\x00\x30\x0a\xa2\x0c\x9a\x56\x00\x69\x00\x26\x60\x07\x79\x59\x79\x96\x80\x3e\x2e\xe4\x8a\x70\xa1\x21\x65\xbb\x19\x3e"

// Every commonly published format yields the original disk.
func TestOpenSupportedFormats(t *testing.T) {
	f := newFolder(t)
	f.run(`for o in qcow2 qcow vdi vhdx qed parallels vpc vmdk; do qemu-img convert -O $o d.raw d.$o; done
		qemu-img convert -O vpc -o subformat=fixed,force_size d.raw fixed.vhd
		qemu-img convert -O vmdk -o subformat=streamOptimized d.raw stream.vmdk
		cp d.qcow2 ./-db:12%30.qcow2; cp d.qcow2 "a b'c.qcow2"`)
	f.write("d.raw.xz", xzOf(t, disk))
	f.write("d.qcow2.zst", zstdOf(t, f.read("d.qcow2")))
	f.write("small.bz2", []byte(smallBzip2))
	f.write("d.raw.gz", gz(t, disk))
	f.write("twice.vdi.gz.gz", gz(t, gz(t, f.read("d.vdi"))))
	f.write("d.zip", zipOf(t, "in/d.qcow2", f.read("d.qcow2")))
	f.write("d.ova", tarOf(t, "d.ovf", "<Envelope/>", "d-disk1.vmdk", string(f.read("stream.vmdk")), "d.mf", "SHA256"))
	f.write("d.tar.gz", gz(t, tarOf(t, "disk.raw", string(disk))))
	f.write("cd.iso", append(make([]byte, 32<<10), "\x01CD001\x01"...))
	files, err := os.ReadDir(f.dir)
	if err != nil || len(files) < 20 {
		t.Fatalf("%d files, %v", len(files), err)
	}
	t.Chdir(f.dir)
	for _, file := range files {
		want := disk
		switch file.Name() {
		case "cd.iso":
			want = f.read("cd.iso")
		case "small.bz2":
			want = append([]byte("the disk"), make([]byte, 1<<16)...)
		}
		got, err := f.open(Source{Path: file.Name()})
		if file.Name() == "d.vpc" && len(got) > len(disk) { // VHD rounds the size up to whole cylinders
			got = got[:len(disk)]
		}
		if err != nil || !bytes.Equal(got, want) {
			t.Errorf("%s: %d bytes, %v", file.Name(), len(got), err)
		}
	}
	if got, err := f.open(Source{Path: "d.qcow2", Format: Raw}); err != nil || !bytes.Equal(got, f.read("d.qcow2")) {
		t.Errorf("a qcow2 taken as raw: %d bytes, %v", len(got), err)
	}
	if got, err := f.open(Source{Path: "file://" + f.at("fixed.vhd"), Format: "VHD"}); err != nil || !bytes.Equal(got, disk) {
		t.Errorf("a VHD that is called so: %d bytes, %v", len(got), err)
	}
}

// If a prefix of standard input has already been read, the image is the remainder.
func TestOpenPartlyReadStdin(t *testing.T) {
	f := newFolder(t)
	f.write("with-header", append([]byte("its size"), disk...))
	in, err := os.Open(f.at("with-header"))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadFull(in, make([]byte, 8)); err != nil {
		t.Fatal(err)
	}
	if got, err := f.open(Source{Path: "-", In: in, Format: Raw}); err != nil || !bytes.Equal(got, disk) {
		t.Errorf("behind its header: %d bytes, %v", len(got), err)
	}
}

// A file that is redirected to standard input is converted.
func TestOpenQcow2OnStdin(t *testing.T) {
	f := newFolder(t)
	f.run("qemu-img convert -O qcow2 d.raw d.qcow2")
	fd, err := syscall.Open(f.at("d.qcow2"), syscall.O_RDONLY|syscall.O_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	if got, err := f.open(Source{Path: "-", In: os.NewFile(uintptr(fd), os.Stdin.Name()), Format: "qcow2"}); err != nil || !bytes.Equal(got, disk) {
		t.Errorf("%d bytes, %v", len(got), err)
	}
}

// An image that refers to another file in any way is rejected, and the error explains how to make a
// standalone one.
func TestOpenRejectsExternalFiles(t *testing.T) {
	f := newFolder(t)
	f.write("secret", append([]byte("a file of this machine"), make([]byte, 64<<10)...))
	f.run(`cp secret keep
		qemu-img create -q -f qcow2 -o data_file=secret,data_file_raw=on data.qcow2 64K; cp keep secret
		qemu-img create -q -f qcow2 -F raw -b secret over.qcow2
		qemu-img create -q -f qcow2 -F raw -b 'json:{"driver":"raw","file":{"driver":"file","filename":"secret"}}' json.qcow2
		qemu-img create -q -f qcow2 -o compat=0.10 -F raw -b secret old.qcow2
		qemu-img create -q -f qcow -b secret -F raw over.qcow
		qemu-img create -q -f qed -b secret -F raw over.qed
		qemu-img create -q -f vmdk base.vmdk 64K; qemu-img create -q -f vmdk -b base.vmdk -F vmdk over.vmdk
		qemu-img convert -O vmdk -o subformat=monolithicFlat d.raw flat.vmdk
		qemu-img convert -O vmdk -o subformat=twoGbMaxExtentSparse d.raw split.vmdk`)
	locked := f.read("over.qcow2")
	locked[35] = 2 // encrypted, too
	f.write("locked.qcow2", locked)
	f.write("bare.vmdk", []byte("# notes\n\nversion=1\nRW 128 FLAT \"/etc/shadow\" 0\n"))
	embedded := f.read("base.vmdk") // a sparse VMDK with capacity 0 takes its extents from its descriptor
	clear(embedded[12:20])
	f.write("embedded.vmdk", embedded)
	f.write("inside.tar", tarOf(t, "x.qcow2", string(f.read("data.qcow2"))))
	f.write("packed.qcow2.gz", gz(t, f.read("over.qcow2")))
	diff := make([]byte, 2048) // a differencing VHD: its parent is named in UTF-16
	copy(diff, "conectix")
	diff[23], diff[22], diff[63] = 0, 2, vhdDifferencing
	copy(diff[512+64:], "\x00b\x00a\x00s\x00e")
	f.write("diff.vhd", diff)
	for name, says := range map[string]string{
		"data.qcow2": "has its data in another file secret", "over.qcow2": "backing file secret", "json.qcow2": "backing file 'json:", "old.qcow2": "backing file secret",
		"locked.qcow2": "backing file secret", "over.qcow": "backing file secret", "over.qed": "backing file secret", "over.vmdk": "backing file base.vmdk", "flat.vmdk": "whose data is in flat-flat.vmdk",
		"split.vmdk": "whose data is in split-s001.vmdk", "split-s001.vmdk": "one file of a multi-file VMDK", "bare.vmdk": "whose data is in /etc/shadow",
		"embedded.vmdk": "whose data is in base.vmdk", "inside.tar": "has its data in another file", "packed.qcow2.gz": "backing file secret", "diff.vhd": "backing file base",
	} {
		got, err := f.open(Source{Path: f.at(name)})
		if err == nil || !strings.Contains(err.Error(), says) || !strings.Contains(err.Error(), "whole.qcow2") {
			t.Errorf("%s: %d bytes, %v", name, len(got), err)
		}
	}
	img, err := Open(t.Context(), Source{Path: f.at("flat-flat.vmdk"), Say: t.Logf})
	if err != nil {
		t.Fatal(err)
	}
	if err := img.Close(); err != nil {
		t.Fatal(err)
	}
}

// Even if a malicious header passes the checks, QEMU can read no file but the image.
func TestQemuIsConfined(t *testing.T) {
	if _, _, errno := syscall.Syscall(444, 0, 0, 1); errno != 0 { // landlock_create_ruleset, for its version
		testenv.Missing(t, "a kernel with Landlock")
	}
	f := newFolder(t)
	f.run(`qemu-img create -q -f qcow2 -F raw -b $PWD/d.raw over.qcow2`)
	image, err := os.Open(f.at("over.qcow2"))
	if err != nil {
		t.Fatal(err)
	}
	o := newOpener(Source{Path: "over.qcow2", NBD: openExport})
	_, served := o.serve(t.Context(), image, "qcow2")
	_, mapped := o.mapData(t.Context(), image, "qcow2", 0)
	if err := errors.Join(served, mapped, image.Close()); err == nil || strings.Count(err.Error(), "Permission denied") != 2 {
		t.Fatalf("it reads a backing file: %v", err)
	}
	if f.run("qemu-img convert -O raw over.qcow2 again.raw"); !bytes.Equal(f.read("again.raw"), disk) {
		t.Fatal("programs that are started later are confined too")
	}
}

// An input that cannot be imported is rejected with advice.
func TestOpenRejectsUnsupportedInput(t *testing.T) {
	f := newFolder(t)
	f.run(`for o in qcow2 qcow vdi vhdx parallels vpc vmdk; do qemu-img convert -O $o d.raw d.$o; head -c -70000 d.$o > cut.$o; done
		head -c 9000000 d.vhdx > cut.vhdx
		mkdir dir`)
	enc := f.read("d.qcow2")
	enc[35] = 2 // LUKS
	f.write("enc.qcow2", enc)
	f.write("d.luks", []byte("LUKS\xba\xbe\x00\x01"))
	for name, b := range map[string][]byte{"cut.gz": gz(t, disk), "cut.xz": xzOf(t, disk), "cut.zst": zstdOf(t, disk)} {
		f.write(name, b[:len(b)-1000])
	}
	f.write("two.ova", tarOf(t, "a.vmdk", "a", "b.vmdk", "b"))
	f.write("none.zip", zipOf(t, "read.me", []byte("nothing")))
	f.write("d.7z", []byte("7z\xbc\xaf\x27\x1c and more"))
	f.write("backup.vma", []byte("VMA\x00 and more"))
	f.write("empty", nil)
	const cut = "is damaged or truncated"
	for name, says := range map[string]string{
		"enc.qcow2": "is encrypted: decrypt it with `qemu-img convert", "d.luks": "--format raw", "dir": "is a directory: give the path of an image file", "/dev/null": "is not a file, block device",
		"cut.qcow2": cut, "cut.qcow": cut, "cut.vdi": cut, "cut.vhdx": cut, "cut.parallels": cut, "cut.vpc": cut, "cut.vmdk": cut, "cut.xz": cut, "cut.zst": cut, "cut.gz": cut,
		"two.ova": "several disks (a.vmdk, b.vmdk", "none.zip": `read.me`, "d.7z": "`7z x ", "backup.vma": "`vma extract", "empty": "is empty", "gone": "cannot read the image",
	} {
		if !filepath.IsAbs(name) {
			name = f.at(name)
		}
		if _, err := f.open(Source{Path: name}); err == nil || !strings.Contains(err.Error(), says) || strings.Contains(err.Error(), "\n") {
			t.Errorf("%s: %v", name, err)
		}
	}
	if _, err := f.open(Source{Path: f.at("d.vdi"), Format: "qcow2"}); err == nil || !strings.Contains(err.Error(), "its content is vdi") {
		t.Errorf("a vdi that is said to be qcow2: %v", err)
	}
	if _, err := f.open(Source{Path: "https://example.net/a b.raw"}); err == nil || !strings.Contains(err.Error(), "`curl -sSL 'https://example.net/a b.raw' | cairn volume import NAME -`") {
		t.Errorf("what lies elsewhere: %v", err)
	}
}

// A pipe is read once, to its end, and its zeros take no space.
func TestOpenPipe(t *testing.T) {
	f := newFolder(t)
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	wrote := make(chan error, 1)
	go func() {
		_, err := w.Write(gz(t, disk))
		wrote <- errors.Join(err, w.Close())
	}()
	if got, err := f.open(Source{Path: "-", In: r, Format: "raw.gz"}); err != nil || !bytes.Equal(got, disk) {
		t.Errorf("a pipe: %d bytes, %v", len(got), err)
	}
	if err := <-wrote; err != nil {
		t.Error(err)
	}
	r, w, err = os.Pipe() // nothing is written, but cancellation still ends Open
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := Open(ctx, Source{Path: "-", In: r, Say: t.Logf}); !errors.Is(err, context.Canceled) {
		t.Errorf("interrupted: %v", err)
	}
	if err := w.Close(); err != nil {
		t.Error(err)
	}
}

// The holes of an image are skipped.
func TestDataSkipsHoles(t *testing.T) {
	f := newFolder(t)
	big, err := os.Create(f.at("big"))
	if err != nil {
		t.Fatal(err)
	}
	const size, at = 1 << 40, 700 << 30
	_, err = big.WriteAt([]byte("here"), at)
	if err = errors.Join(err, big.Truncate(size), big.Close()); err != nil {
		t.Fatal(err)
	}
	img, err := Open(t.Context(), Source{Path: f.at("big"), Say: t.Logf})
	if err != nil {
		t.Fatal(err)
	}
	if a, b := img.Data(0), img.Data(at+1<<20); a != at || b != size {
		t.Errorf("data at %d, and then at %d", a, b)
	}
	if err := img.Close(); err != nil {
		t.Error(err)
	}
}

// Temporary files have no name while they are in use, so a killed import cannot leave them behind.
func TestTemporaryFilesAreUnlinked(t *testing.T) {
	f := newFolder(t)
	f.run("qemu-img convert -O qcow2 d.raw d.qcow2 && gzip d.qcow2")
	o := newOpener(Source{Path: f.at("d.qcow2.gz"), Say: t.Logf})
	o.dir = t.TempDir()
	raw, err := o.open(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	left, err := os.ReadDir(o.dir)
	if err = errors.Join(err, raw.Close()); err != nil || len(left) > 0 {
		t.Errorf("the temporary directory holds %v: %v", left, err)
	}
}

// Running out of space while unpacking is reported as such.
func TestUnpackReportsNoSpace(t *testing.T) {
	o := &opener{name: "x", dir: "/full"}
	if err := noSpaceError(o.name, o.dir); status.Of(err) != status.NoSpace || !strings.Contains(err.Error(), "TMPDIR") {
		t.Error(err)
	}
}
