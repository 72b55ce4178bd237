package upgrade_test

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/release"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// No volume is attached after the upgrade. The stores of the second release do not know the offsets of their chunks.
func TestRescueAfterUpgrade(t *testing.T) {
	for _, r := range release.All[1:] {
		t.Run(r.Commit, func(t *testing.T) {
			f := unpackFixture(t, r)
			rescue := []string{"store", "rescue", "--store", f.path("host/store-1"), "--key", f.path("volume.key")}
			if r != release.Latest { // only that release has written records
				testkit.WantText(t, testkit.Run(t, testkit.Binary(t), rescue...), "no record")
				f.Start("meta-1")
				f.Start("host-1")
				f.finish()
				testkit.Until(t, "the records are written", func() bool { return strings.Contains(f.Log("host-1"), "volume records are up to date") })
				f.Stop("host-1", syscall.SIGTERM)
				f.Stop("meta-1", syscall.SIGTERM)
			}
			if res := testkit.Run(t, testkit.Binary(t), append(rescue, "secret-clone", "-")...); res.Status == testkit.ExitOK || res.Out != "" || !strings.Contains(res.Err, "--no-encrypt") {
				t.Errorf("without --no-encrypt: status %d, %d bytes, %s", res.Status, len(res.Out), res.Err)
			}
			for v, flags := range map[string][]string{"plain": nil, "secret": {"--no-encrypt"}} {
				for name, want := range map[string][2]int{v: {3, 2}, v + "@first": {1, 2}, v + "-clone": {1, 4}} {
					image := filepath.Join(t.TempDir(), "image")
					testkit.Tool(t, testkit.Binary(t), slices.Concat(rescue, flags, []string{name, image})...)
					testkit.Tool(t, "qemu-io", "-r", "-f", "raw", image, "-c", fmt.Sprintf("read -P %d 0 8k", want[0]), "-c", fmt.Sprintf("read -P %d 64M 8k", want[1]))
				}
			}
		})
	}
}
