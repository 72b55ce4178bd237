package image

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/proto/status"
)

func (f *folder) image(ctx context.Context, name string) *Image {
	f.t.Helper()
	img, err := Open(ctx, Source{Path: f.at(name), Say: f.t.Logf, NBD: openExport})
	if err != nil {
		f.t.Fatal(err)
	}
	f.t.Cleanup(func() {
		if err := img.Close(); err != nil {
			f.t.Error(err)
		}
	})
	return img
}

func TestConvertedImageHasHolesAndNoTemporaryFile(t *testing.T) {
	f := newFolder(t)
	for _, format := range []string{"qcow2", "qed", "vmdk", "vdi", "vpc", "parallels"} {
		f.run(`qemu-img create -q -f ` + format + ` d.` + format + ` 100G; qemu-io -c 'write -qP 7 70G 4K' -c 'write -qP 7 80G 3M' d.` + format)
		img, got := f.image(t.Context(), "d."+format), make([]byte, 4097)
		for from, want := range map[int64]int64{0: 70 << 30, 71 << 30: 80 << 30, 80<<30 + 2<<20: 80<<30 + 2<<20, 81 << 30: img.Size} {
			if got := img.Data(from); got != want {
				t.Errorf("%s: the data after %d is at %d, want %d", format, from, got, want)
			}
		}
		if _, err := img.ReadAt(got, 70<<30); err != nil || !bytes.Equal(got, append(bytes.Repeat([]byte{7}, 4096), 0)) || img.file.Name() != f.at("d."+format) {
			t.Errorf("%s: other data, or read from %s: %v", format, img.file.Name(), err)
		}
	}
}

// Blocks of 1 MiB come in groups of 4 GiB, between which the table has other entries.
func TestSparseVHDX(t *testing.T) {
	f := newFolder(t)
	f.run(`qemu-img create -q -f vhdx -o block_size=1M d.vhdx 1T; qemu-io -c 'write -qP 7 4095M 2M' -c 'write -qP 7 700G 4K' -c 'write -qP 7 1048575M 1M' d.vhdx`)
	img, got := f.image(t.Context(), "d.vhdx"), make([]byte, 4096)
	var pieces []int64
	for at := img.Data(0); at < img.Size && len(pieces) < 10; at = img.Data(at + 1<<20) {
		if _, err := img.ReadAt(got, at); err != nil || !bytes.Equal(got, bytes.Repeat([]byte{7}, 4096)) {
			t.Errorf("other data at %d: %v", at, err)
		}
		pieces = append(pieces, at>>20)
	}
	if !slices.Equal(pieces, []int64{4095, 4096, 700 << 10, 1<<20 - 1}) {
		t.Errorf("it has data at MiB %v", pieces)
	}
}

// `qemu-img check` does not decompress clusters.
func TestDamagedClusterIsAnError(t *testing.T) {
	f := newFolder(t)
	f.run(`qemu-img create -q -f qcow2 d.qcow2 1M; qemu-io -c 'write -qcP 7 0 64K' d.qcow2`)
	b := f.read("d.qcow2")
	follow := func(at uint64) uint64 { return binary.BigEndian.Uint64(b[at:]) & (1<<40 - 1) }
	copy(b[follow(follow(follow(40))):], "\xff\xff\xff\xff") // from the header through both tables
	f.write("d.qcow2", b)
	if got, err := f.open(Source{Path: f.at("d.qcow2")}); status.Of(err) != status.Corrupt || !strings.Contains(err.Error(), "d.qcow2 is damaged") {
		t.Errorf("%d bytes, %v", len(got), err)
	}
}

func TestQemuNBDIsLimitedAndItsEndIsAnError(t *testing.T) {
	f, buf := newFolder(t), make([]byte, 4096)
	f.run(`qemu-img convert -O qcow2 d.raw d.qcow2`)
	img := f.image(t.Context(), "d.qcow2")
	pid := childNamed(t, "qemu-nbd")
	limits, err := os.ReadFile("/proc/" + strconv.Itoa(pid) + "/limits")
	if text := strings.Join(strings.Fields(string(limits)), " "); !strings.Contains(text, "cpu time 60 60") || !strings.Contains(text, "data size 2147483648") {
		t.Errorf("its limits: %s, %v", limits, err)
	}
	if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	if _, err := img.ReadAt(buf, 0); status.Of(err) != status.Unsupported || !strings.Contains(err.Error(), "qemu-nbd has crashed") {
		t.Errorf("after a crash: %v", err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	img = f.image(ctx, "d.qcow2")
	if err := syscall.Kill(childNamed(t, "qemu-nbd"), syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	cancel()
	if _, err := img.ReadAt(buf, 0); !errors.Is(err, context.Canceled) {
		t.Errorf("after an interruption: %v", err)
	}
}

// childNamed returns the ID of the only child of this process that has a name.
func childNamed(t *testing.T, name string) int {
	all, err := filepath.Glob("/proc/[0-9]*/stat")
	var found []int
	for _, path := range all {
		b, _ := os.ReadFile(path) // the process may have ended
		var pid, parent int
		var state string
		if _, err := fmt.Sscanf(string(b), "%d ("+name+") %s %d", &pid, &state, &parent); err == nil && parent == os.Getpid() {
			found = append(found, pid)
		}
	}
	if len(found) != 1 {
		t.Fatalf("the children named %s are %v, %v", name, found, err)
	}
	return found[0]
}

func TestPrivateListenerAcceptsOneConnection(t *testing.T) {
	file, conn, err := privateListener()
	if err != nil {
		t.Fatal(err)
	}
	l, err := net.FileListener(file)
	if err != nil {
		t.Fatal(err)
	}
	accepted, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	if _, err := net.Dial("unix", l.Addr().String()); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("a second connection: %v", err)
	}
	if err := errors.Join(accepted.Close(), conn.Close(), l.Close(), file.Close()); err != nil {
		t.Error(err)
	}
}

func TestConvertedDataCountsAsExpansion(t *testing.T) {
	f := newFolder(t)
	f.run(`qemu-img create -q -f qcow2 d.qcow2 1G; qemu-io -c 'write -q 0 4K' -c 'write -q 512K 4K' -c 'write -q 100M 4K' d.qcow2`)
	img := f.image(t.Context(), "d.qcow2")
	for left, want := range map[int64]status.Kind{2 << 20: status.OK, 2<<20 - 1: status.Invalid} {
		o := newOpener(Source{Path: "d.qcow2"})
		o.expansion.Store(left)
		if _, err := o.mapData(t.Context(), img.file, "qcow2", img.Size); status.Of(err) != want {
			t.Errorf("with %d bytes left: %v", left, err)
		}
	}
}
