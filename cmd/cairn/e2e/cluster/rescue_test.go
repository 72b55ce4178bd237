package cluster_test

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// A copy of a running store stands in for a power cut, in which no host gets to write its records.
func TestRecordFollowsADetachedVolume(t *testing.T) {
	t.Parallel()
	n := testkit.Up(t, testkit.Dir(t), "--hosts", "1", "--meta-nodes", "1", "--store-size", "1G")
	running, copied := filepath.Join(n.Dir, "host-1", "store-1"), n.Beside("copy")
	await := func(listed string) {
		testkit.Until(t, "the store lists "+listed, func() bool {
			testkit.Tool(t, "cp", "--sparse=always", running, copied)
			return strings.Contains(n.Cairn("store", "rescue", "--store", copied).Out, listed)
		})
	}
	n.OK("volume", "create", "first", "--size", "1M", "--replicas", "1")
	n.WriteTo("first", 1)
	await("first")
	n.Fails("stop its host", "store", "rescue", "--store", running)
	n.OK("snapshot", "create", "first@s")
	n.WriteTo("first", 2)
	n.OK("volume", "detach", "first")
	n.OK("snapshot", "rollback", "first@s")
	n.OK("volume", "resize", "first", "--size", "2M")
	n.OK("volume", "rename", "first", "second")
	await("second@s")
	n.OK("store", "rescue", "--store", copied, "second", n.Beside("rescued"))
	if got, err := os.ReadFile(n.Beside("rescued")); err != nil || len(got) != 2<<20 || got[0] != 1 || !bytes.Equal(got, n.Image("second")) {
		t.Errorf("the image of %d bytes differs from the volume: %v", len(got), err)
	}
	n.OK("volume", "rm", "second")
	await("deleted")
}
