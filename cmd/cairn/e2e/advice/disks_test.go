package advice_test

import (
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	"github.com/cairnstore/cairn/proto/ids"
)

// startWithSickHost returns a cluster whose last host's disks follow a rule of disk.Rules.
func startWithSickHost(t *testing.T, hosts int) (c *testkit.Cluster, inject func(rule string)) {
	c = start(t, 1, hosts-1)
	return c, startSickHost(c, hosts)
}

func startSickHost(c *testkit.Cluster, n int, settings ...string) (inject func(rule string)) {
	inject = func(rule string) {
		c.Must(os.WriteFile(c.Beside("rules"), []byte(rule), 0o600))
		awaitOpens(c, c.Beside("rules"), 2) // the host polls, and has applied the rule when it looks again
	}
	c.Start(configureHost(c, n, settings...), "CAIRN_DISK_RULES=@"+c.Beside("rules"))
	return inject
}

// awaitOpens waits until a file has been opened at least count times.
func awaitOpens(c *testkit.Cluster, path string, count int) {
	fd, err := syscall.InotifyInit1(syscall.IN_CLOEXEC | syscall.IN_NONBLOCK)
	c.Must(err)
	defer func() { c.Must(syscall.Close(fd)) }()
	_, err = syscall.InotifyAddWatch(fd, path, syscall.IN_OPEN)
	c.Must(err)
	for range count {
		testkit.Until(c.T, path+" is opened", func() bool {
			_, err := syscall.Read(fd, make([]byte, syscall.SizeofInotifyEvent))
			return err == nil
		})
	}
}

func TestLongDiskHangs(t *testing.T) {
	long(t)
	c, inject := startWithSickHost(t, 3)
	uri := createVolume(c, "v", 3)
	inject("any hangs")
	wantService(c, uri)
	c.AwaitFinding("store-hung", "returns to service when its disk responds")
	inject("")
	c.AwaitFinding("store-slow").Run("store replace", c.Beside("new"))
	c.AwaitRecovery()
	wantService(c, uri)
}

// The guest reads other replicas, and no operation takes long enough for the disk's host to notice.
func TestLongDiskReadsSlowly(t *testing.T) {
	long(t)
	c := start(t, 1, 2)
	inject := startSickHost(c, 3, `read_cache = "1M"`)
	c.OK("volume", "create", "v", "--size", "64M", "--replicas", "3")
	uri := c.OK("volume", "attach", "v", "--host", "host-3")
	testkit.Tool(t, "qemu-io", "-f", "raw", uri, "-c", fmt.Sprintf("write -P %d 0 64M", pattern), "-c", "flush")
	inject("read slow 300ms")
	guest := exec.CommandContext(t.Context(), "qemu-io", "-f", "raw", uri)
	for i := range 1000 {
		guest.Args = append(guest.Args, "-c", fmt.Sprintf("read %dk 4k", 32*i), "-c", "sleep 200")
	}
	c.Must(guest.Start())
	advice := c.AwaitFinding("store-slow")
	c.Must(guest.Process.Kill())
	t.Log("the guest:", guest.Wait())
	inject("")
	advice.Run("store replace", c.Beside("new"))
	c.AwaitRecovery()
	wantService(c, uri)
}

func TestLongFailedDiskIsDrained(t *testing.T) {
	long(t)
	c, inject := startWithSickHost(t, 3)
	uri := createVolume(c, "v", 3)
	inject("sync fails EIO")
	wantService(c, uri)
	c.Start(configureHost(c, 4))
	c.AwaitFinding("store-failed").Run("store drain")
	c.AwaitRecovery()
	wantService(c, uri)
}

// A disk with the only replica of a volume drops off its bus, and returns.
func TestLongFailedDiskWorksAgain(t *testing.T) {
	long(t)
	c, inject := startWithSickHost(t, 1)
	uri := createVolume(c, "v", 1)
	inject("sync fails EIO")
	write := exec.CommandContext(t.Context(), "qemu-io", "-f", "raw", uri, "-c", "write 2M 4k", "-c", "flush")
	c.Must(write.Start())
	c.AwaitFinding("store-failed", "restart the host's process")
	c.Stop("host-1", syscall.SIGKILL)
	t.Log("the interrupted write:", write.Wait())
	c.Must(os.Remove(c.Beside("rules")))
	c.Start("host-1")
	c.AwaitRecovery()
	wantService(c, uri)
}

// A partition is recreated with a smaller size than it had.
func TestLongDiskHasShrunk(t *testing.T) {
	long(t)
	c := start(t, 1, 1)
	uri, path := createVolume(c, "v", 1), c.StoresOfHost("host-1")[0].Path
	c.Stop("host-1", syscall.SIGTERM)
	was, err := os.Stat(path)
	c.Must(err)
	c.Must(os.Truncate(path, was.Size()/2))
	c.Start("host-1")
	c.AwaitFinding("disk-unused", "restore the size")
	c.Must(os.Truncate(path, was.Size()))
	c.AwaitRecovery()
	wantService(c, uri)
}

func TestLongDiskIsMountedLate(t *testing.T) {
	long(t)
	c := start(t, 1, 1)
	uri, path := createVolume(c, "v", 1), c.StoresOfHost("host-1")[0].Path
	c.Stop("host-1", syscall.SIGTERM)
	mount := moveAway(c, path)
	c.Start("host-1")
	c.AwaitFinding("disk-unused", "mount its file system")
	c.AwaitFinding("store-not-open", "mount its disk")
	mount()
	c.AwaitRecovery()
	wantService(c, uri)
}

// The file system under a thin store refuses a write that the store has accepted.
func TestLongWriteWaitsForSpace(t *testing.T) {
	long(t)
	c, inject := startWithSickHost(t, 1)
	uri := createVolume(c, "v", 1)
	c.OK("volume", "resize", "v", "--size", "128M")
	inject("allocate fails ENOSPC")
	write := exec.CommandContext(t.Context(), "qemu-io", "-f", "raw", uri, "-c", "aio_write 2M 31M", "-c", "aio_write 33M 31M", "-c", "aio_flush")
	c.Must(write.Start())
	c.AwaitFinding("writes-wait-for-space", "they resume when there is free space")
	inject("")
	c.AwaitExpiry(time.Hour) // later parts of the writes may have been refused
	c.Must(write.Wait())
	wantService(c, uri)
}

// The store has so many small segments that their list leaves its table room for only a few volumes.
func TestLongStoreTableIsFull(t *testing.T) {
	long(t)
	const segments, segmentBytes = 4800, 256 << 10
	c := start(t, 1, 1)
	known := c.StoresOfHost("host-1")[0]
	c.Stop("host-1", syscall.SIGTERM)
	id, err := hex.DecodeString(known.ID)
	c.Must(errors.Join(err, os.Remove(known.Path)))
	d, err := disk.Create(known.Path, segments*segmentBytes)
	c.Must(err)
	c.Must(errors.Join(store.Make(d, store.Format{ID: ids.StoreID(id), Incarnation: 1, Cluster: "garage", SegmentBytes: segmentBytes}), d.Close()))
	c.Start("host-1")
	c.AwaitRecovery()
	var names []string
	for fs, _ := c.Alarms(); len(fs) == 0 && len(names) < 200; fs, _ = c.Alarms() {
		names = append(names, fmt.Sprint("v", len(names)))
		createVolume(c, names[len(names)-1], 1)
	}
	c.AwaitFinding("store-table-full", "delete snapshots or volumes")
	for _, name := range names[:3] {
		c.OK("volume", "detach", name, "--force")
		c.OK("volume", "rm", name, "--now")
	}
	c.AwaitRecovery()
	wantService(c, createVolume(c, "new", 1))
}

// A directory has the name of the file in which the host saves a scrub's progress.
func TestLongHostDirectoryFails(t *testing.T) {
	long(t)
	c := start(t, 1, 1)
	uri, known := createVolume(c, "v", 1), c.StoresOfHost("host-1")[0]
	c.OK("store", "scrub", known.ID, "--wait")
	records, err := filepath.Glob(filepath.Join(c.Dir, "*", "seen-1"))
	if c.Must(err); len(records) != 1 {
		t.Fatalf("the store's records: %v", records)
	}
	file := filepath.Join(filepath.Dir(records[0]), "scrub-1.json")
	testkit.Until(t, "the file is replaced", func() bool { return os.Remove(file) == nil && os.Mkdir(file, 0o700) == nil })
	c.Fails("scrub-1.json", "store", "scrub", known.ID)
	c.AwaitFinding("host-directory-failing", "repair the file system")
	wantService(c, uri)
	c.Must(os.Remove(file))
	c.AwaitRecovery()
}
