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

// No volume is attached after the upgrade. The stores of the first two releases do not know the offsets of their chunks.
func TestRescueAfterUpgrade(t *testing.T) {
	for _, r := range release.All {
		t.Run(r.Commit, func(t *testing.T) {
			f := unpackFixture(t, r)
			rescue := []string{"store", "rescue", "--store", f.path("host/store-1")}
			if r != release.First {
				rescue = append(rescue, "--key", f.path("volume.key"))
			}
			if r != release.Latest { // only that release has written records
				testkit.WantText(t, testkit.Run(t, testkit.Binary(t), rescue...), "no record")
				f.Start("meta-1")
				f.Start("host-1")
				f.finish()
				testkit.Until(t, "the records are written", func() bool { return strings.Contains(f.Log("host-1"), "volume records are up to date") })
				f.Stop("host-1", syscall.SIGTERM)
				f.Stop("meta-1", syscall.SIGTERM)
			}
			if res := testkit.Run(t, testkit.Binary(t), append(rescue, "secret-clone", "-")...); r != release.First &&
				(res.Status == testkit.ExitOK || res.Out != "" || !strings.Contains(res.Err, "--no-encrypt")) {
				t.Errorf("without --no-encrypt: status %d, %d bytes, %s", res.Status, len(res.Out), res.Err)
			}
			for _, v := range f.volumes() {
				flags := map[string][]string{"secret": {"--no-encrypt"}}[v]
				for name, want := range map[string][2]int{v: {3, 2}, v + "@first": {1, 2}, v + "-clone": {1, 4}} {
					image := filepath.Join(t.TempDir(), "image")
					testkit.Tool(t, testkit.Binary(t), slices.Concat(rescue, flags, []string{name, image})...)
					testkit.Tool(t, "qemu-io", "-r", "-f", "raw", image, "-c", fmt.Sprintf("read -P %d 0 8k", want[0]), "-c", fmt.Sprintf("read -P %d 64M 8k", want[1]))
				}
			}
		})
	}
}

// The third release wrote no records, but its stores know the offsets of their chunks.
func TestRescueFromUntouchedDisks(t *testing.T) {
	f, image := unpackFixture(t, release.All[2]), filepath.Join(t.TempDir(), "image")
	res := testkit.Run(t, testkit.Binary(t), "store", "rescue", "--store", f.path("host/store-1"), "id:1", image)
	if res.Status == testkit.ExitOK || !strings.Contains(res.Err, "has no record") {
		t.Errorf("the image counts as certain: %+v", res)
	}
	testkit.Tool(t, "qemu-io", "-r", "-f", "raw", image, "-c", "read -P 3 0 8k", "-c", "read -P 2 64M 8k")
}
