package cluster_test

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// A copy of a cluster directory cannot reach the original cluster or run next to it. `cairn up`
// skips a host with a damaged store, with or without --processes, and serves volumes from the other
// replicas.
func TestUpRefusesCopyAndSkipsDamagedHost(t *testing.T) {
	t.Parallel()
	d := testkit.Dir(t)
	n := testkit.Up(t, d, "--store-size", "512M")
	n.OK("volume", "create", "v", "--size", "64M")
	testkit.Tool(t, "qemu-io", "-f", "raw", n.OK("volume", "attach", "v", "--host", "host-2"), "-c", "write -P 7 0 64k", "-c", "flush")

	twin := testkit.At(t, d+"-copy")
	testkit.Until(t, "no file is renamed while the cluster is copied", func() bool { return testkit.Run(t, "cp", "-aT", "--remove-destination", d, twin.Dir).Status == 0 })
	for _, args := range [][]string{{"volume", "attach", "v"}, {"status"}} {
		if r := twin.Cairn(args...); r.Status != testkit.ExitFailed || !strings.Contains(r.Err, "the cluster in "+twin.Dir+" is not up") {
			t.Errorf("%v on a copy: %+v", args, r)
		}
	}
	if r := twin.Cairn("up"); r.Status != testkit.ExitFailed || !strings.Contains(r.Err, "one of the two is a copy") {
		t.Errorf("up on a copy: %+v", r)
	}
	twin.OK("down")
	n.OK("volume", "show", "v")
	n.Interrupt()

	f, err := os.OpenFile(filepath.Join(d, "host-1", "store-1"), os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := f.WriteAt(make([]byte, 8192), 0); err != nil { // the superblocks
		t.Fatal(err)
	}
	if err := f.Close(); err != nil {
		t.Fatal(err)
	}
	for _, form := range []string{"--processes=false", "--processes"} {
		n = testkit.Up(t, d, form)
		testkit.Tool(t, "qemu-io", "-f", "raw", "-r", n.OK("volume", "attach", "v"), "-c", "read -P 7 0 64k")
		n.Interrupt()
	}
}

// Standard NBD clients can use a volume. After a restart of the cluster, all data is available at
// the same URI without another attach.
func TestNBDClientsKeepDataAcrossRestart(t *testing.T) {
	t.Parallel()
	d := testkit.Dir(t)
	n := testkit.Up(t, d)
	n.OK("volume", "create", "v", "--size", "1G")
	uri := n.OK("volume", "attach", "v")
	if out := testkit.Tool(t, "nbdinfo", "--size", uri); out != "1073741824" {
		t.Fatalf("nbdinfo: %s", out)
	}
	img := filepath.Join(filepath.Dir(d), "img")
	data := make([]byte, 32<<20)
	rng := rand.NewChaCha8([32]byte{1})
	if _, err := rng.Read(data); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(img, data, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Truncate(img, 1<<30); err != nil {
		t.Fatal(err)
	}
	testkit.Tool(t, "nbdcopy", "--flush", img, uri)
	testkit.Tool(t, "fio", "--name=v", "--verify_state_save=0", "--ioengine=nbd", "--uri="+uri, "--rw=randwrite", "--bs=4k", "--iodepth=32", "--offset=64m",
		"--size=16m", "--verify=crc32c", "--verify_fatal=1", "--end_fsync=1")
	var stored [][]string // offset, length, state: to the block
	for line := range strings.SplitSeq(testkit.Tool(t, "nbdinfo", "--map", uri), "\n") {
		stored = append(stored, strings.Fields(line)[:3])
	}
	if want := [][]string{{"0", "33554432", "0"}, {"33554432", "33554432", "3"}, {"67108864", "16777216", "0"}, {"83886080", "989855744", "3"}}; !reflect.DeepEqual(stored, want) {
		t.Fatalf("nbdinfo --map says %v, not %v", stored, want)
	}
	n.Interrupt()
	n = testkit.Up(t, d)
	if err := os.Remove(img + ".back"); err != nil && !errors.Is(err, os.ErrNotExist) {
		t.Fatal(err)
	}
	testkit.Tool(t, "nbdcopy", uri, img+".back")
	back, err := os.ReadFile(img + ".back")
	if err != nil {
		t.Fatal(err)
	}
	if len(back) != 1<<30 || !bytes.Equal(back[:len(data)], data) {
		t.Fatalf("%d bytes came back and differ from what was written", len(back))
	}
	testkit.Tool(t, "qemu-img", "info", uri)
	testkit.Until(t, "a healthy cluster after the restart", func() bool { return strings.HasPrefix(n.OK("status"), "healthy") })
	n.OK("down")
	if err := n.Wait(); err != nil {
		t.Fatalf("after down: %v", err)
	}
}

// Flushed data survives SIGKILL of the whole cluster.
func TestClusterKillKeepsFlushedData(t *testing.T) {
	t.Parallel()
	d := testkit.Dir(t)
	n := testkit.Up(t, d)
	n.OK("volume", "create", "v", "--size", "64M")
	uri := n.OK("volume", "attach", "v")
	testkit.Tool(t, "qemu-io", "-f", "raw", uri, "-c", "write -P 0x5a 1M 4M", "-c", "flush")
	n.Kill()
	n = testkit.Up(t, d)
	n.OK("volume", "attach", "v")
	if out := testkit.Tool(t, "qemu-io", "-f", "raw", uri, "-c", "read -P 0x5a 1M 4M"); strings.Contains(out, "verification failed") {
		t.Fatal(out)
	}
}

// `cairn up` explains why it cannot start a damaged cluster directory, and does not modify it.
func TestUpRefusesDamagedDirectory(t *testing.T) {
	t.Parallel()
	d := testkit.Dir(t)
	n := testkit.Up(t, d, "--hosts", "1", "--meta-nodes", "1")
	n.OK("volume", "create", "v", "--size", "64M", "--replicas", "1")
	n.OK("down")
	if err := n.Wait(); err != nil {
		t.Fatal(err)
	}
	refused := func(what, say string) {
		t.Helper()
		if r := testkit.Run(t, testkit.Binary(t), "up", "--dir", d); r.Status != 1 || !strings.Contains(r.Err, say) {
			t.Errorf("%s: status %d, %q; want %q", what, r.Status, r.Err, say)
		}
	}
	corrupt := func(path, old, new string) func() {
		t.Helper()
		b, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		if !bytes.Contains(b, []byte(old)) {
			t.Fatalf("%s has no %q", path, old)
		}
		if err := os.WriteFile(path, bytes.Replace(b, []byte(old), []byte(new), 1), 0o600); err != nil {
			t.Fatal(err)
		}
		return func() {
			if err := os.WriteFile(path, b, 0o600); err != nil {
				t.Fatal(err)
			}
		}
	}
	restore := corrupt(filepath.Join(d, "cluster.json"), `"version": 1`, `"version": 7`)
	refused("another version", "has format version 7")
	restore()
	restore = corrupt(filepath.Join(d, "cluster.json"), `{`, `[`)
	refused("a damaged description", "damaged")
	restore()

	sock := filepath.Join(d, "host-1", "nbd.sock")
	l, err := net.Listen("unix", sock)
	if err != nil {
		t.Fatal(err)
	}
	refused("an occupied socket", "nbd.sock")
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}

	f, err := os.OpenFile(filepath.Join(d, "host-1", "store-1"), os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	head := make([]byte, 64<<10)
	if _, err := f.ReadAt(head, 0); err != nil {
		t.Fatal(err)
	}
	if _, err := f.WriteAt(make([]byte, len(head)), 0); err != nil {
		t.Fatal(err)
	}
	refused("a corrupt superblock", "store-1")
	if _, err := f.WriteAt(head, 0); err != nil {
		t.Fatal(err)
	}
	if err := f.Close(); err != nil {
		t.Fatal(err)
	}
	n = testkit.Up(t, d)
	if out := n.OK("volume", "ls"); !strings.Contains(out, "v ") {
		t.Errorf("the volume is gone: %s", out)
	}
}

// `cairn up` does not create a cluster in a directory that contains other files.
func TestUpRefusesNonEmptyDirectory(t *testing.T) {
	t.Parallel()
	d := filepath.Join(testkit.Dir(t), "full")
	if err := os.MkdirAll(d, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(d, "mine"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if r := testkit.Run(t, testkit.Binary(t), "up", "--dir", d); r.Status != 1 || !strings.Contains(r.Err, "mine") {
		t.Errorf("a directory with other people's files: status %d, %q", r.Status, r.Err)
	}
}

// `cairn up` rejects an invalid store size before it creates anything.
func TestUpRefusesTooSmallStore(t *testing.T) {
	t.Parallel()
	d := filepath.Join(testkit.Dir(t), "c")
	if r := testkit.Run(t, testkit.Binary(t), "up", "--dir", d, "--store-size", "1M"); r.Status != testkit.ExitUsage || !strings.Contains(r.Err, "at least 128 MiB") {
		t.Fatalf("status %d: %s", r.Status, r.Err)
	}
	if r := testkit.Run(t, testkit.Binary(t), "status", "--dir", d); !strings.Contains(r.Err, "no cluster") {
		t.Fatalf("afterwards there is a cluster: %s", r.Err)
	}
	if r := testkit.Run(t, testkit.Binary(t), "--version"); r.Status != 0 || !strings.Contains(r.Out, "state version") {
		t.Fatalf("--version: %q %q", r.Out, r.Err)
	}
}
