package cluster_test

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// diskRules returns a function that sets the disk faults of the clusters that the test starts.
func diskRules(t *testing.T) (inject func(rule string)) {
	rules := filepath.Join(t.TempDir(), "rules")
	inject = func(rule string) {
		if err := os.WriteFile(rules, []byte(rule), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	inject("")
	t.Setenv("CAIRN_DISK_RULES", "@"+rules)
	return inject
}

// blockAt returns the offset of the block of a store's file that consists of one byte.
func blockAt(c *testkit.Cluster, path string, fill byte) (off int64) {
	f, err := os.Open(path)
	c.Must(err)
	defer func() { c.Must(f.Close()) }()
	for b := make([]byte, 4096); ; off += int64(len(b)) {
		_, err := io.ReadFull(f, b)
		if c.Must(err); bytes.Count(b, []byte{fill}) == len(b) {
			return off
		}
	}
}

// A drain waits for the only copy of a block that its disk cannot read, until the loss is accepted. Only that
// block is lost, and overwriting it repairs the volume.
func TestLongDrainAcceptsLoss(t *testing.T) {
	testenv.Long(t)
	inject := diskRules(t)
	n := testkit.Up(t, testkit.Dir(t), "--hosts", "2", "--meta-nodes", "1", "--store-size", "1G")
	n.OK("volume", "create", "v", "--size", "64M", "--replicas", "1")
	testkit.Tool(t, "qemu-io", "-f", "raw", n.OK("volume", "attach", "v", "--host", "host-1"),
		"-c", "write -P 7 0 64k", "-c", "write -P 91 64k 4k", "-c", "write -P 7 68k 60k", "-c", "flush")
	n.Interrupt() // nothing stays in the staging area
	n = testkit.Up(t, n.Dir)
	uri, old := n.OK("volume", "attach", "v", "--host", "host-1"), n.StoresOfHost("host-1")[0]
	at := blockAt(n, old.Path, 91)
	inject(fmt.Sprintf("host-1: read at %d..%d fails EIO", at, at+4096))
	readable := func() bool {
		return testkit.Run(t, "qemu-io", "-f", "raw", "-c", "read -P 91 64k 4k", uri).Status == 0
	}
	testkit.Until(t, "the block is unreadable", func() bool { return !readable() })

	n.OK("store", "drain", old.ID)
	testkit.Until(t, "the drain waits", func() bool {
		return strings.Contains(n.Cairn("status").Out, "cairn store drain "+old.ID[:8]+" --accept-loss")
	})
	n.Fails("still has a replica of v", "store", "rm", old.ID)
	n.OK("store", "drain", old.ID, "--accept-loss")
	testkit.Until(t, "the store is empty", func() bool { return showStore(n, old.ID).CopiesLeft == 0 })
	if shown := n.OK("volume", "show", "v"); !strings.Contains(shown, "possible data loss") {
		t.Errorf("the volume is not marked:\n%s", shown)
	}

	inject("")
	testkit.Tool(t, "qemu-io", "-f", "raw", "-c", "read -P 7 0 64k", "-c", "read -P 7 68k 60k", uri)
	if r := testkit.Run(t, "qemu-io", "-f", "raw", "-c", "read 64k 4k", uri); !strings.Contains(r.Out+r.Err, "Input/output error") {
		t.Errorf("reading the lost block: %+v", r)
	}
	if testkit.Tool(t, "qemu-io", "-f", "raw", "-c", "write -P 91 64k 4k", "-c", "flush", uri); !readable() {
		t.Error("the block stays unreadable after it was overwritten")
	}
}

// A store that cannot read its records stays closed until their loss is accepted. The advice of `cairn status`
// then leads to the rest of the data.
func TestLongStoreOpensOnceItsLossIsAccepted(t *testing.T) {
	testenv.Long(t)
	inject := diskRules(t)
	n := testkit.Up(t, testkit.Dir(t), "--hosts", "2", "--meta-nodes", "1", "--store-size", "1G")
	n.OK("volume", "create", "v", "--size", "64M", "--replicas", "1")
	testkit.Tool(t, "qemu-io", "-f", "raw", n.OK("volume", "attach", "v", "--host", "host-1"),
		"-c", "write -P 7 0 64k", "-c", "write -P 91 64k 4k", "-c", "write -P 7 68k 60k", "-c", "flush")
	old := n.StoresOfHost("host-1")[0]
	n.OK("volume", "detach", "v")
	n.Interrupt()
	at := blockAt(n, old.Path, 91)
	inject(fmt.Sprintf("host-1: read at %d..%d fails EIO", at-4096, at)) // the block's record
	n = testkit.Up(t, n.Dir)
	accept := "store drain " + old.ID[:8] + " --accept-loss"
	n.AwaitFinding("disk-unused", accept).Run(accept)
	advised := n.AwaitFinding("volume-needs-recovery").Command("volume recover")
	report := testkit.Decode[volumeops.Recovery](t, n.OK(append(advised, "-o", "json")...))
	if len(report.Copies) != 1 {
		t.Errorf("the report counts the drain's empty target as a replica: %+v", report)
	}
	n.OK("volume", "recover", "v", "--accept", report.Token)
	testkit.Tool(t, "qemu-io", "-f", "raw", "-c", "read -P 7 0 64k", "-c", "read -P 7 68k 60k", n.OK("volume", "attach", "v"))
	testkit.Tool(t, "qemu-io", "-f", "raw", "-c", "write -P 91 64k 4k", "-c", "flush", n.OK("volume", "attach", "v"))
	n.AwaitFinding("volume-recovered").Run("volume trust")
	n.AwaitRecovery()
}

// `cairn status` names a disk that hangs before its store counts as slow or hung.
func TestLongStatusNamesADiskThatBeginsToHang(t *testing.T) {
	testenv.Long(t)
	inject := diskRules(t)
	n := testkit.Up(t, testkit.Dir(t), "--meta-nodes", "1", "--store-size", "1G")
	n.OK("volume", "create", "v", "--size", "64M")
	n.WriteTo("v", 7)
	sick := n.StoresOfHost("host-2")[0]
	inject("host-2: any hangs")
	defer inject("")
	testkit.Until(t, "the disk is named", func() bool {
		n.WriteTo("v", 8)
		return strings.Contains(n.Cairn("status").Out, "on host-2: its disk does not respond in time (disk "+sick.Path)
	})
}
