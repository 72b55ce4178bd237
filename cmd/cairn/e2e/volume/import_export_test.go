package volume_test

import (
	"bytes"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// An exported image equals the imported one, and holes are not allocated.
func TestImportExportRoundTrip(t *testing.T) {
	t.Parallel()
	n := testkit.Shared(t)
	img := n.Beside("img")
	if err := os.WriteFile(img, bytes.Repeat([]byte("cairn"), 100_001), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Truncate(img, 200<<20+4096); err != nil {
		t.Fatal(err)
	}
	n.OK("volume", "import", "v", img)
	n.OK("volume", "export", "v", img+".back")
	testkit.Tool(t, "cmp", img, img+".back")
	if out := n.OK("volume", "show", "v", "-o", "json"); !strings.Contains(out, `"allocatedBytes": 67108864`) {
		t.Fatalf("200 MiB of zeros were allocated: %s", out)
	}
}

// Import refuses truncated images and overlays, and pads an unaligned image with zeros. Export and
// backup to a full file system leave no files behind.
func TestImportRefusesBadImages(t *testing.T) {
	t.Parallel()
	n := testkit.Shared(t)
	base := n.Beside("")
	at := func(name string) string { return filepath.Join(base, name) }
	data := make([]byte, 5<<20) // random, so that its backup does not shrink to fit the small file system
	_, _ = rand.NewChaCha8([32]byte{}).Read(data)
	write := func(name string, b []byte) {
		t.Helper()
		if err := os.WriteFile(at(name), b, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("odd", data[:3<<20+1])
	n.OK("volume", "import", "odd", at("odd"))
	if v := testkit.Decode[health.Volume](t, n.OK("volume", "show", "odd", "-o", "json")); v.SizeBytes != 3<<20+4096 {
		t.Fatalf("3 MiB and a byte became %d bytes", v.SizeBytes)
	}
	if got := n.Image("odd"); !bytes.Equal(got[:3<<20+1], data[:3<<20+1]) || !bytes.Equal(got[3<<20+1:][:4095], make([]byte, 4095)) {
		t.Fatal("the odd image shows something else")
	}
	for _, format := range []string{"qcow2", "vmdk"} {
		whole, cut := at("whole."+format), "cut."+format
		testkit.Tool(t, "qemu-img", "convert", "-f", "raw", "-O", format, at("odd"), whole)
		b, err := os.ReadFile(whole)
		if err != nil {
			t.Fatal(err)
		}
		write(cut, b[:len(b)/2])
		n.Refuses("is damaged or truncated", "volume", "import", "x", at(cut))
	}
	testkit.Tool(t, "qemu-img", "convert", "-f", "raw", "-O", "vmdk", "-o", "subformat=streamOptimized", at("odd"), at("packed.vmdk"))
	packed, err := os.ReadFile(at("packed.vmdk"))
	n.Must(err)
	clear(packed[len(packed)/2:][:70_000]) // this shows only when it is decompressed, during the copy
	write("packed.vmdk", packed)
	if r := n.Cairn("volume", "import", "x", at("packed.vmdk")); r.Status != testkit.ExitFailed || !strings.Contains(r.Err, "packed.vmdk is damaged or truncated") {
		t.Errorf("a damaged cluster: %+v", r)
	}
	testkit.Tool(t, "qemu-img", "create", "-q", "-f", "qcow2", "-b", at("odd"), "-F", "raw", at("over.qcow2"))
	n.Refuses("is an overlay on the backing file "+at("odd"), "volume", "import", "x", at("over.qcow2"))
	testkit.Tool(t, "qemu-img", "convert", "-f", "raw", "-O", "qcow2", at("odd"), at("again"))
	if r := n.Cairn("volume", "import", "odd", at("again")); r.Status != testkit.ExitFailed || !strings.Contains(r.Err, "odd already exists") || strings.Contains(r.Err, "converting") {
		t.Errorf("an import over another volume: %+v", r)
	}
	write("empty", nil)
	n.Refuses("is empty", "volume", "import", "x", at("empty"))
	n.Refuses("cannot read the image", "volume", "import", "x", at("none"))
	n.Refuses("already exists", "volume", "import", "odd", at("odd"))
	n.Refuses("already exists: specify a new file", "volume", "export", "odd", at("odd"))
	testenv.Root(t) // the rest mounts a small file system
	if err := os.Mkdir(at("small"), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := syscall.Mount("cairn", at("small"), "tmpfs", 0, "size=1m"); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := syscall.Unmount(at("small"), 0); err != nil {
			t.Error(err)
		}
	})
	n.Refuses("no space left on device", "volume", "export", "odd", filepath.Join(at("small"), "x"))
	n.Refuses("no space left on device", "volume", "backup", "odd", filepath.Join(at("small"), "repo"), "--volatile")
	left, err := filepath.Glob(filepath.Join(at("small"), "[^r]*"))
	if err != nil || len(left) > 0 {
		t.Fatalf("left on the full disk: %v, %v", left, err)
	}
	left, err = filepath.Glob(filepath.Join(at("small"), "repo", ".tmp", "*"))
	if err != nil || len(left) > 0 {
		t.Fatalf("left of the backup: %v, %v", left, err)
	}
	for _, v := range testkit.Decode[[]health.Volume](t, n.OK("volume", "ls", "-o", "json")) {
		if v.Name != "odd" || v.Holder != "" {
			t.Fatalf("left behind: %+v", v)
		}
	}
}

// An import that runs out of space fails and removes its partial volume.
func TestLongImportIntoFullPoolCleansUp(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	d := testkit.Dir(t)
	n := testkit.Up(t, d, "--store-size", "1G")
	img := filepath.Join(filepath.Dir(d), "img")
	data := make([]byte, 500<<20)
	if _, err := rand.NewChaCha8([32]byte{4}).Read(data); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(img, data, 0o600); err != nil {
		t.Fatal(err)
	}
	n.OK("volume", "import", "a", img)
	n.Refuses("no space", "volume", "import", "b", img)
	if vs := testkit.Decode[[]health.Volume](t, n.OK("volume", "ls", "-o", "json")); len(vs) != 1 || vs[0].Name != "a" {
		t.Fatalf("volumes after it: %+v", vs)
	}
}
