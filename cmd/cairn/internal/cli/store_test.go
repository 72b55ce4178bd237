package cli

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chaos/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/health"
)

func (n *localCluster) store(id string) admin.StoreDetail {
	n.t.Helper()
	return decodeJSON[admin.StoreDetail](n.t, n.ok("store", "show", id, "-o", "json"))
}

// This test covers the store commands: list, show, scrub and verify; draining a store under a
// volume in use; and dump, grow and corruption detection while the host is down.
func TestStoreCommands(t *testing.T) {
	t.Parallel()
	args := []string{"--hosts", "4", "--store-size", "2G"}
	n := startUp(t, dir(t), args...)
	n.ok("volume", "create", "v", "--size", "256M")
	uri := strings.TrimSpace(n.ok("volume", "attach", "v", "--host", "host-1"))
	tool(t, "qemu-io", "-f", "raw", "-c", "write -P 90 0 64M", "-c", "flush", uri)
	var used []admin.StoreDetail // stores with a replica, except on the gateway's host
	for _, s := range decodeJSON[[]health.Store](t, n.ok("store", "ls", "-o", "json")) {
		if x := n.store(s.ID[:8]); x.Host != "host-1" && x.Live >= 64<<20 {
			used = append(used, x)
		}
	}
	if len(used) < 2 {
		t.Fatalf("%d stores beside the gateway's hold 64 MiB", len(used))
	}
	goes, stays := used[0], used[1]
	n.checkScrubAndVerify(goes, stays)
	n.checkStoreDrain(goes, stays, uri)
	n.interrupt()
	n.checkOfflineStoreCommands(goes, stays)

	n = startUp(t, n.dir, args...)
	if x := n.store(goes.ID); x.Size != 3<<30 || x.Capacity < goes.Capacity*4/3 || x.Kind != goes.Kind || x.Incarnation != goes.Incarnation {
		t.Errorf("grown from %+v to %+v", goes, x)
	}
	if r := n.cairn("store", "rm", goes.ID); r.status != exitFailed || !strings.Contains(r.err, "in service") {
		t.Errorf("a store in service is removed: %+v", r)
	}
	n.interrupt()

	// Replace a lost disk.
	if err := os.Remove(goes.Path); err != nil {
		t.Fatal(err)
	}
	n = startUp(t, n.dir, args...)
	made := decodeJSON[struct{ ID string }](t, n.ok("store", "replace", goes.Path, "--host", goes.Host, "-o", "json"))
	if made.ID == "" || made.ID == goes.ID {
		t.Errorf("the new store has the ID %q", made.ID)
	}
	n.ok("store", "retire", goes.ID)
	until(t, "the lost store is forgotten", func() bool { return n.cairn("store", "rm", goes.ID).status == 0 })
	if stores := decodeJSON[[]health.Store](t, n.ok("store", "ls", "-o", "json")); len(stores) != 4 || slices.ContainsFunc(stores, func(s health.Store) bool { return s.ID == goes.ID }) {
		t.Errorf("after the removal: %+v", stores)
	}
	n.interrupt()
	corruptBlock(t, stays.Path, 90)
	if r := n.cairn("store", "dump", stays.Path); r.status != exitFailed || !strings.Contains(r.out+r.err, "its checksum is wrong") {
		t.Errorf("a flipped bit was not found: status %d, %s", r.status, r.err)
	}
}

func (n *localCluster) checkScrubAndVerify(goes, stays admin.StoreDetail) {
	n.ok("store", "scrub", goes.ID, "--pace", "4G", "--wait")
	if s := n.store(goes.ID).Scrub; s.Running || s.Verified < 64<<20>>12 || s.AgeS < 0 || s.BadBlocks != 0 {
		n.t.Errorf("after a scrub: %+v", s)
	}
	if s := decodeJSON[admin.StoreDetail](n.t, n.ok("store", "verify", stays.ID, "-o", "json")); s.ID != stays.ID || s.Scrub.AgeS < 0 || len(s.Bad) != 0 {
		n.t.Errorf("a verified store: %+v", s)
	}
	for say, args := range map[string][]string{"no store": {"store", "show", "zz"}, "there is no file": {"store", "dump", n.dir + "/nothing"}} {
		if r := n.cairn(args...); r.status != exitFailed || !strings.Contains(r.err, say) {
			n.t.Errorf("cairn %v: status %d, %q; want one line with %q", args, r.status, r.err, say)
		}
	}
}

// checkStoreDrain drains a store while the volume at uri is attached, then a second one whose
// replicas have nowhere to go, and resumes both.
func (n *localCluster) checkStoreDrain(goes, stays admin.StoreDetail, uri string) {
	t := n.t
	n.ok("store", "retire", goes.ID)
	until(t, "the retired store is empty, and the volume whole elsewhere", func() bool {
		v := decodeJSON[health.Volume](t, n.ok("volume", "show", "v", "-o", "json"))
		in := 0
		for _, m := range v.Members {
			if m.InSync && m.State == "in-sync" && m.Store != goes.ID {
				in++
			}
		}
		x := n.store(goes.ID)
		return in == 3 && x.Retired && x.CopiesLeft == 0 && x.Live == 0
	})
	tool(t, "qemu-io", "-f", "raw", "-c", "read -P 90 0 64M", uri)
	whole := decodeJSON[admin.Pool](t, n.ok("df", "-o", "json"))
	if r := n.cairn("store", "retire", stays.ID); r.status != 0 || !strings.Contains(r.err, "warning: v: more replicas than") {
		t.Errorf("two of four stores are retired under a volume of three copies: %+v", r)
	}
	tool(t, "qemu-io", "-f", "raw", "-c", "write -P 91 128M 1M", "-c", "flush", uri) // a new chunk
	if p := decodeJSON[admin.Pool](t, n.ok("df", "-o", "json")); p.Retired < 64<<20 || p.Capacity >= whole.Capacity || p.Capacity+stays.Capacity != whole.Capacity {
		t.Errorf("with another store of %d retired, of which 64 MiB are live: %+v, before %+v", stays.Capacity, p, whole)
	}
	n.ok("store", "retire", stays.ID, "--undo")
	n.ok("store", "retire", goes.ID, "--undo")
	if n.store(goes.ID).Retired {
		t.Error("a store that was put into service again is retired")
	}
	if r := n.cairn("store", "grow", goes.Path, "--size", "1G"); r.status != exitUsage || !strings.Contains(r.err, "cannot shrink") {
		t.Errorf("a running store was shrunk: %+v", r)
	}
}

// checkOfflineStoreCommands inspects stores whose hosts are down, and grows one.
func (n *localCluster) checkOfflineStoreCommands(goes, stays admin.StoreDetail) {
	for _, path := range []string{goes.Path, stays.Path} {
		if r := n.cairn("store", "verify", path); r.status != 0 {
			n.t.Errorf("a sound store: %+v", r)
		}
	}
	if out := n.ok("store", "dump", stays.Path, "-o", "json"); !json.Valid([]byte(out)) {
		n.t.Errorf("no JSON: %s", out)
	}
	for _, args := range [][]string{{goes.Path}, {goes.Path, "--size", "1G"}, {goes.Path, "--size", "much"}} {
		if r := n.cairn(append([]string{"store", "grow"}, args...)...); r.status != exitUsage {
			n.t.Errorf("store grow %v: %+v", args, r)
		}
	}
	grown := decodeJSON[struct{ FromSizeBytes, ToSizeBytes int64 }](n.t, n.ok("store", "grow", goes.Path, "--size", "3G", "-o", "json"))
	if grown.FromSizeBytes == 0 || grown.ToSizeBytes-grown.FromSizeBytes != 1<<30 {
		n.t.Errorf("store grow reports %+v", grown)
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
	m := newMachines(t)
	for n := 1; n <= 3; n++ {
		m.config("meta.toml", n)
		m.start(fmt.Sprintf("meta-%d", n))
	}
	mine, foreign := loopDevice(t), loopDevice(t)
	withDevice(t, foreign, func(f *os.File) error { _, err := f.WriteAt([]byte(foreignText), 4096); return err })
	onDevices(t, m.config("host.toml", 1), mine, foreign)
	m.start("host-1")
	m.ok("volume", "create", "v", "--size", "256M", "--replicas", "1")
	uri := strings.TrimSpace(m.ok("volume", "attach", "v"))
	tool(t, "qemu-io", "-f", "raw", "-c", "write -P 91 0 32M", "-c", "flush", uri)
	readsAgain := func() {
		t.Helper()
		m.start("host-1")
		until(t, "the volume is attached again", func() bool {
			return decodeJSON[health.Volume](t, m.ok("volume", "show", "v", "-o", "json")).State == "attached"
		})
		tool(t, "qemu-io", "-f", "raw", "-c", "read -P 91 0 32M", uri)
	}
	m.stop("host-1", syscall.SIGKILL)
	readsAgain()
	stores := decodeJSON[[]health.Store](t, m.ok("store", "ls", "-o", "json"))
	if len(stores) != 1 || stores[0].Live < 32<<20 {
		t.Fatalf("stores: %+v", stores)
	}
	small := decodeJSON[admin.StoreDetail](t, m.ok("store", "show", stores[0].ID, "-o", "json"))
	if small.Path != mine || small.Kind != "device" {
		t.Errorf("the store is on %s, a %s", small.Path, small.Kind)
	}
	m.stop("host-1", syscall.SIGTERM)
	growDevice(t, mine)
	readsAgain()
	if x := decodeJSON[admin.StoreDetail](t, m.ok("store", "show", small.ID, "-o", "json")); x.Size != 2<<30 || x.Capacity < 2*small.Capacity {
		t.Errorf("grown from %+v to %+v", small, x)
	}
	m.stop("host-1", syscall.SIGTERM)
	if r := run(t, bin(t), "store", "verify", mine); r.status != 0 {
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
	if r := run(t, bin(t), "store", "verify", dev); r.status != 0 {
		t.Errorf("a sound device: %+v", r)
	}
	if r := run(t, bin(t), "store", "grow", dev); r.status == 0 || !strings.Contains(r.err, "too few for another segment") {
		t.Errorf("a device that did not grow: %+v", r)
	}
	if err := os.Truncate(strings.TrimSpace(tool(t, "losetup", "--noheadings", "--output", "BACK-FILE", dev)), 2<<30); err != nil {
		t.Fatal(err)
	}
	tool(t, "losetup", "--set-capacity", dev)
	if r := run(t, bin(t), "store", "grow", dev); r.status != 0 || !strings.Contains(r.out, dev) {
		t.Errorf("a device that grew: %+v", r)
	}
}

// loopDevice returns a 1 GiB block device. It is released however the test ends, because detaching
// an open loop device takes effect when it is closed.
func loopDevice(t *testing.T) string {
	t.Helper()
	testenv.Root(t)
	testenv.Programs(t, "losetup", "/dev/loop-control")
	img := filepath.Join(t.TempDir(), "img")
	if err := errors.Join(os.WriteFile(img, nil, 0o600), os.Truncate(img, 1<<30)); err != nil {
		t.Fatal(err)
	}
	dev := strings.TrimSpace(tool(t, "losetup", "--find", "--show", img))
	f, err := os.Open(dev)
	tool(t, "losetup", "--detach", dev)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := f.Close(); err != nil {
			t.Error(err)
		}
	})
	return dev
}
