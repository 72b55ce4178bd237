package volume_test

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// Paths with special characters, awkward volume names and pipes all work.
func TestImportExportWithUnusualNamesAndPipes(t *testing.T) {
	t.Parallel()
	testenv.Programs(t, "gzip")
	base := testkit.Dir(t)
	n := testkit.Up(t, filepath.Join(base, "a b+c&d%25#;ö"), "--hosts", "1", "--meta-nodes", "1")
	img := filepath.Join(base, "-a b.raw")
	data := bytes.Repeat([]byte("cairn"), 100_000)
	if err := os.WriteFile(img, data, 0o600); err != nil {
		t.Fatal(err)
	}
	data = append(data, make([]byte, 4096-len(data)%4096)...)

	// An import leaves alone a user's volume that has the name of its temporary volume, and accepts
	// a name of the maximum length.
	n.OK("volume", "create", "x.part", "--size", "4K", "--tag", "mine=yes")
	long := strings.Repeat("x", volumeops.VolumeNameMax)
	for _, name := range []string{"x", long} {
		n.OK("volume", "import", name, img)
		if v := testkit.Decode[health.Volume](t, n.OK("volume", "show", name, "-o", "json")); len(v.Tags) > 0 || v.Holder != "" {
			t.Errorf("imported: %+v", v)
		}
	}
	if v := testkit.Decode[health.Volume](t, n.OK("volume", "show", "x.part", "-o", "json")); v.SizeBytes != 4096 || v.Tags["mine"] != "yes" {
		t.Errorf("the user's own volume: %+v", v)
	}

	// NBD clients find the socket whatever characters its path contains.
	uri := n.OK("volume", "attach", "x")
	if size := testkit.Tool(t, "nbdinfo", "--size", uri); size != fmt.Sprint(len(data)) {
		t.Errorf("nbdinfo %s: %s", uri, size)
	}
	testkit.Tool(t, "qemu-img", "compare", "-f", "raw", "-F", "raw", img, uri)
	n.OK("volume", "detach", "x")

	// Export to a pipe and import from one.
	testkit.Tool(t, "sh", "-ec", fmt.Sprintf("export CAIRN_DIR='%s'; %s volume export x - | gzip | %[2]s volume import y - --format raw.gz", n.Dir, testkit.Binary(t)))
	if got := n.Image("y"); !bytes.Equal(got, data) {
		t.Errorf("through two pipes came %d bytes", len(got))
	}
	testkit.Tool(t, "sh", "-ec", fmt.Sprintf("%s volume export x - --dir '%s' | head -c 1 > '%s.one'", testkit.Binary(t), n.Dir, img))
	if v := testkit.Decode[health.Volume](t, n.OK("volume", "show", "x", "-o", "json")); v.Holder != "" {
		t.Errorf("its reader has ended, and volume x is attached: %+v", v)
	}
}
