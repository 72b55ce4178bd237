package cluster_test

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

func showStore(n *testkit.Cluster, id string) clusterops.StoreDetail {
	n.T.Helper()
	return testkit.Decode[clusterops.StoreDetail](n.T, n.OK("store", "show", id, "-o", "json"))
}

// This test covers the store commands: list, show, scrub and verify; draining a store under a
// volume in use; and dump, grow and corruption detection while the host is down.
func TestStoreCommands(t *testing.T) {
	t.Parallel()
	args := []string{"--hosts", "4", "--store-size", "2G"}
	n := testkit.Up(t, testkit.Dir(t), args...)
	n.OK("volume", "create", "v", "--size", "256M")
	uri := strings.TrimSpace(n.OK("volume", "attach", "v", "--host", "host-1"))
	testkit.Tool(t, "qemu-io", "-f", "raw", "-c", "write -P 90 0 64M", "-c", "flush", uri)
	n.InSync("v")
	var used []clusterops.StoreDetail // stores with a replica, except on the gateway's host
	for _, s := range testkit.Decode[[]health.Store](t, n.OK("store", "ls", "-o", "json")) {
		if x := showStore(n, s.ID[:8]); x.Host != "host-1" && x.Live >= 64<<20 {
			used = append(used, x)
		}
	}
	if len(used) < 2 {
		t.Fatalf("%d stores beside the gateway's hold 64 MiB", len(used))
	}
	goes, stays := used[0], used[1]
	checkScrubAndVerify(n, goes, stays)
	checkStoreDrain(n, goes, stays, uri)
	n.Interrupt()
	checkOfflineStoreCommands(n, goes, stays)

	n = testkit.Up(t, n.Dir, args...)
	if x := showStore(n, goes.ID); x.Size != 3<<30 || x.Capacity < goes.Capacity*4/3 || x.Kind != goes.Kind || x.Incarnation != goes.Incarnation {
		t.Errorf("grown from %+v to %+v", goes, x)
	}
	if r := n.Cairn("store", "rm", goes.ID); r.Status != testkit.ExitFailed || !strings.Contains(r.Err, "in service") {
		t.Errorf("a store in service is removed: %+v", r)
	}
	n.Interrupt()

	// Replace a lost disk.
	if err := os.Remove(goes.Path); err != nil {
		t.Fatal(err)
	}
	n = testkit.Up(t, n.Dir, args...)
	made := testkit.Decode[struct{ ID string }](t, n.OK("store", "replace", goes.Path, "--host", goes.Host, "-o", "json"))
	if made.ID == "" || made.ID == goes.ID {
		t.Errorf("the new store has the ID %q", made.ID)
	}
	n.OK("store", "retire", goes.ID)
	testkit.Until(t, "the lost store is forgotten", func() bool { return n.Cairn("store", "rm", goes.ID).Status == 0 })
	if stores := testkit.Decode[[]health.Store](t, n.OK("store", "ls", "-o", "json")); len(stores) != 4 || slices.ContainsFunc(stores, func(s health.Store) bool { return s.ID == goes.ID }) {
		t.Errorf("after the removal: %+v", stores)
	}
	n.Interrupt()
	corruptBlock(t, stays.Path, 90)
	if r := n.Cairn("store", "dump", stays.Path); r.Status != testkit.ExitFailed || !strings.Contains(r.Out+r.Err, "its checksum is wrong") {
		t.Errorf("a flipped bit was not found: status %d, %s", r.Status, r.Err)
	}
}

func checkScrubAndVerify(n *testkit.Cluster, goes, stays clusterops.StoreDetail) {
	n.OK("store", "scrub", goes.ID, "--pace", "4G", "--wait")
	if s := showStore(n, goes.ID).Scrub; s.Running || s.Verified < 64<<20>>12 || s.AgeS < 0 || s.BadBlocks != 0 {
		n.T.Errorf("after a scrub: %+v", s)
	}
	if s := testkit.Decode[clusterops.StoreDetail](n.T, n.OK("store", "verify", stays.ID, "-o", "json")); s.ID != stays.ID || s.Scrub.AgeS < 0 || len(s.Bad) != 0 {
		n.T.Errorf("a verified store: %+v", s)
	}
	for say, args := range map[string][]string{"no store": {"store", "show", "zz"}, "there is no file": {"store", "dump", n.Dir + "/nothing"}} {
		if r := n.Cairn(args...); r.Status != testkit.ExitFailed || !strings.Contains(r.Err, say) {
			n.T.Errorf("cairn %v: status %d, %q; want one line with %q", args, r.Status, r.Err, say)
		}
	}
}

// checkStoreDrain drains a store while the volume at uri is attached, then a second one whose
// replicas have nowhere to go, and resumes both.
func checkStoreDrain(n *testkit.Cluster, goes, stays clusterops.StoreDetail, uri string) {
	t := n.T
	n.OK("store", "retire", goes.ID)
	testkit.Until(t, "the retired store is empty, and the volume whole elsewhere", func() bool {
		v := testkit.Decode[health.Volume](t, n.OK("volume", "show", "v", "-o", "json"))
		in := 0
		for _, m := range v.Members {
			if m.InSync && m.State == "in-sync" && m.Store != goes.ID {
				in++
			}
		}
		x := showStore(n, goes.ID)
		return in == 3 && x.Retired && x.CopiesLeft == 0 && x.Live == 0
	})
	testkit.Tool(t, "qemu-io", "-f", "raw", "-c", "read -P 90 0 64M", uri)
	whole := testkit.Decode[clusterops.Pool](t, n.OK("df", "-o", "json"))
	if r := n.Cairn("store", "retire", stays.ID); r.Status != 0 || !strings.Contains(r.Err, "warning: v: more replicas than") {
		t.Errorf("two of four stores are retired under a volume of three copies: %+v", r)
	}
	testkit.Tool(t, "qemu-io", "-f", "raw", "-c", "write -P 91 128M 1M", "-c", "flush", uri) // a new chunk
	if p := testkit.Decode[clusterops.Pool](t, n.OK("df", "-o", "json")); p.Retired < 64<<20 || p.Capacity >= whole.Capacity || p.Capacity+stays.Capacity != whole.Capacity {
		t.Errorf("with another store of %d retired, of which 64 MiB are live: %+v, before %+v", stays.Capacity, p, whole)
	}
	n.OK("store", "retire", stays.ID, "--undo")
	n.OK("store", "retire", goes.ID, "--undo")
	if showStore(n, goes.ID).Retired {
		t.Error("a store that was put into service again is retired")
	}
	if r := n.Cairn("store", "grow", goes.Path, "--size", "1G"); r.Status != testkit.ExitUsage || !strings.Contains(r.Err, "cannot shrink") {
		t.Errorf("a running store was shrunk: %+v", r)
	}
}

// checkOfflineStoreCommands inspects stores whose hosts are down, and grows one.
func checkOfflineStoreCommands(n *testkit.Cluster, goes, stays clusterops.StoreDetail) {
	for _, path := range []string{goes.Path, stays.Path} {
		if r := n.Cairn("store", "verify", path); r.Status != 0 {
			n.T.Errorf("a sound store: %+v", r)
		}
	}
	if out := n.OK("store", "dump", stays.Path, "-o", "json"); !json.Valid([]byte(out)) {
		n.T.Errorf("no JSON: %s", out)
	}
	for _, args := range [][]string{{goes.Path}, {goes.Path, "--size", "1G"}, {goes.Path, "--size", "much"}} {
		if r := n.Cairn(append([]string{"store", "grow"}, args...)...); r.Status != testkit.ExitUsage {
			n.T.Errorf("store grow %v: %+v", args, r)
		}
	}
	grown := testkit.Decode[struct{ FromSizeBytes, ToSizeBytes int64 }](n.T, n.OK("store", "grow", goes.Path, "--size", "3G", "-o", "json"))
	if grown.FromSizeBytes == 0 || grown.ToSizeBytes-grown.FromSizeBytes != 1<<30 {
		n.T.Errorf("store grow reports %+v", grown)
	}
}

// corruptBlock flips a bit in the first block of a store that is filled with val.
func corruptBlock(t *testing.T, path string, val byte) {
	t.Helper()
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := f.Close(); err != nil {
			t.Error(err)
		}
	}()
	block, want := make([]byte, 4096), bytes.Repeat([]byte{val}, 4096)
	for at := int64(0); ; at += 4096 {
		if _, err := f.ReadAt(block, at); err == io.EOF {
			t.Fatal("the store holds none of the data")
		} else if err != nil {
			t.Fatal(err)
		}
		if bytes.Equal(block, want) {
			block[77] ^= 4
			if _, err := f.WriteAt(block, at); err != nil {
				t.Fatal(err)
			}
			return
		}
	}
}

// foreignText stands for another program's data, in the second block of a device.
const foreignText = "somebody's file system"

// onDevices replaces the stores in a host's configuration with devices.
func onDevices(t *testing.T, file string, devices ...string) {
	t.Helper()
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	head, _, ok := strings.Cut(string(text), "[[store]]")
	if !ok {
		t.Fatalf("no store in %s", text)
	}
	for _, dev := range devices {
		head += fmt.Sprintf("[[store]]\npath = %q\n\n", dev)
	}
	if err := os.WriteFile(file, []byte(head), 0o600); err != nil {
		t.Fatal(err)
	}
}

// A store on a block device keeps its data across a host crash and when the device grows. A device
// with foreign data is left untouched.
func TestStoreOnBlockDevice(t *testing.T) {
	t.Parallel()
	testenv.Root(t)
	m := testkit.NewMachines(t)
	m.StartAll("meta", 3)
	mine, foreign := testkit.LoopDevice(t), testkit.LoopDevice(t)
	withDevice(t, foreign, func(f *os.File) error { _, err := f.WriteAt([]byte(foreignText), 4096); return err })
	onDevices(t, m.Configure("host.toml", 1), mine, foreign)
	m.Start("host-1")
	m.OK("volume", "create", "v", "--size", "256M", "--replicas", "1")
	uri := strings.TrimSpace(m.OK("volume", "attach", "v"))
	testkit.Tool(t, "qemu-io", "-f", "raw", "-c", "write -P 91 0 32M", "-c", "flush", uri)
	readsAgain := func() {
		t.Helper()
		m.Start("host-1")
		testkit.Until(t, "the volume is attached again", func() bool {
			return testkit.Decode[health.Volume](t, m.OK("volume", "show", "v", "-o", "json")).State == "attached"
		})
		testkit.Tool(t, "qemu-io", "-f", "raw", "-c", "read -P 91 0 32M", uri)
	}
	m.Stop("host-1", syscall.SIGKILL)
	readsAgain()
	var stores []health.Store
	testkit.Until(t, "the host reports one store with the data", func() bool {
		stores = testkit.Decode[[]health.Store](t, m.OK("store", "ls", "-o", "json"))
		return len(stores) == 1 && stores[0].Live >= 32<<20
	})
	small := testkit.Decode[clusterops.StoreDetail](t, m.OK("store", "show", stores[0].ID, "-o", "json"))
	if small.Path != mine || small.Kind != "device" {
		t.Errorf("the store is on %s, a %s", small.Path, small.Kind)
	}
	m.Stop("host-1", syscall.SIGTERM)
	growDevice(t, mine)
	readsAgain()
	if x := testkit.Decode[clusterops.StoreDetail](t, m.OK("store", "show", small.ID, "-o", "json")); x.Size != 2<<30 || x.Capacity < 2*small.Capacity {
		t.Errorf("grown from %+v to %+v", small, x)
	}
	m.Stop("host-1", syscall.SIGTERM)
	if r := testkit.Run(t, testkit.Binary(t), "store", "verify", mine); r.Status != 0 {
		t.Errorf("a sound device that grew: %+v", r)
	}
	got := make([]byte, len(foreignText))
	withDevice(t, foreign, func(f *os.File) error { _, err := f.ReadAt(got, 4096); return err })
	if string(got) != foreignText {
		t.Errorf("the foreign device holds %q now", got)
	}
}

func withDevice(t *testing.T, dev string, do func(*os.File) error) {
	t.Helper()
	f, err := os.OpenFile(dev, os.O_RDWR, 0)
	if err == nil {
		err = errors.Join(do(f), f.Close())
	}
	if err != nil {
		t.Fatal(err)
	}
}

// growDevice enlarges a loop device and then grows its store.
func growDevice(t *testing.T, dev string) {
	t.Helper()
	if r := testkit.Run(t, testkit.Binary(t), "store", "verify", dev); r.Status != 0 {
		t.Errorf("a sound device: %+v", r)
	}
	if r := testkit.Run(t, testkit.Binary(t), "store", "grow", dev); r.Status == 0 || !strings.Contains(r.Err, "too few for another segment") {
		t.Errorf("a device that did not grow: %+v", r)
	}
	if err := os.Truncate(strings.TrimSpace(testkit.Tool(t, "losetup", "--noheadings", "--output", "BACK-FILE", dev)), 2<<30); err != nil {
		t.Fatal(err)
	}
	testkit.Tool(t, "losetup", "--set-capacity", dev)
	if r := testkit.Run(t, testkit.Binary(t), "store", "grow", dev); r.Status != 0 || !strings.Contains(r.Out, dev) {
		t.Errorf("a device that grew: %+v", r)
	}
}
