package volume_test

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// An image is imported completely or not at all, and cannot be removed while it has clones.
func TestImageImportAndRemove(t *testing.T) {
	t.Parallel()
	n := testkit.Shared(t)
	img := n.GoldenImage("debian")
	n.Refuses("checksum mismatch", "image", "import", "other", n.Beside("debian.raw"), "--sha256", fmt.Sprintf("%x", sha256.Sum256(nil)))
	n.Refuses("already exists", "image", "import", "debian", "nothing")
	n.OK("volume", "create", "plain", "--size", "64M")
	n.Refuses("is a volume, not an image", "image", "rm", "plain")
	n.Refuses("there is no image", "image", "rm", "none")

	n.OK("volume", "clone", "debian@image", "web")
	if !bytes.Equal(n.Image("web"), img) {
		t.Error("a clone is not the image")
	}
	is := testkit.Decode[[]volumeops.Golden](t, n.OK("image", "ls", "-o", "json"))
	if len(is) != 1 || is[0].Name != "debian" || is[0].From != "debian.raw" || is[0].SizeBytes != uint64(len(img)) || fmt.Sprint(is[0].Clones) != "[web]" {
		t.Errorf("images: %+v", is)
	}
	n.Refuses("has clones that read from it: web", "image", "rm", "debian")
	n.OK("volume", "rm", "web", "--now")
	n.OK("image", "rm", "debian")
	if vs := testkit.Decode[[]health.Volume](t, n.OK("volume", "ls", "-o", "json")); len(vs) != 1 || vs[0].Name != "plain" {
		t.Errorf("volumes that are left: %+v", vs)
	}
}
