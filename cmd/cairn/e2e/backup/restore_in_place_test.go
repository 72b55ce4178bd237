package backup_test

import (
	"bytes"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// changeVolume runs commands of qemu-io on a detached volume, and returns its contents.
func changeVolume(n *testkit.Cluster, volume string, commands ...string) []byte {
	args := []string{"-f", "raw", n.OK("volume", "attach", volume)}
	for _, c := range commands {
		args = append(args, "-c", c)
	}
	testkit.Tool(n.T, "qemu-io", args...)
	n.OK("volume", "detach", volume)
	return n.Image(volume)
}

func wantContents(n *testkit.Cluster, volume string, want []byte) {
	n.T.Helper()
	if got := n.Image(volume); !bytes.Equal(got, want) {
		n.T.Fatalf("the %d bytes of volume %s differ from the expected %d", len(got), volume, len(want))
	}
}

// undoCommand returns the arguments of the command that a successful restore in place has printed.
func undoCommand(t *testing.T, r testkit.Result) []string {
	t.Helper()
	m := regexp.MustCompile("to undo that, run `cairn (.*)`").FindStringSubmatch(r.Err)
	if r.Status != 0 || m == nil {
		t.Fatalf("status %d: %s", r.Status, r.Err)
	}
	return strings.Fields(m[1])
}

func awaitCopying(n *testkit.Cluster, id uint64) admin.TaskView {
	return n.AwaitTask(id, "copies", func(v admin.TaskView) bool { return v.DoneBytes > 1<<10 })
}

func TestRestoreInPlace(t *testing.T) {
	n := testkit.Up(t, testkit.Dir(t), "--hosts", "1", "--meta-nodes", "1")
	importRandom(n, "db", 4<<20)
	want := changeVolume(n, "db", "write -z 1M 1M")
	n.OK("repo", "add", "nas", n.Beside("nas"), "--hosts", "all", "--no-encrypt")
	name := backUp(n, "db", "nas").Name()
	restore := []string{"backup", "restore", "nas", name, "--into", "db"}

	n.Refuses("cairn repo add", "backup", "restore", n.Beside("nas"), "db", "--into", "db")
	n.Refuses("--replicas applies only to a new volume", append(restore, "--replicas", "1")...)
	n.Refuses("either a new volume", append(restore, "other")...)
	n.WriteTo("db", 1)
	n.Refuses("detach it first", restore...)

	n.OK("volume", "resize", "db", "--size", "6M")
	changed := changeVolume(n, "db", "write 1100k 4k", "write -z 3M 128k", "write 5M 4k")
	undo := undoCommand(t, n.Cairn(restore...))
	wantContents(n, "db", slices.Concat(want, make([]byte, 2<<20)))
	testkit.WantText(t, n.Cairn("volume", "show", "db", "-o", "json"), "restored-from", name)
	n.OK(undo...)
	wantContents(n, "db", changed)

	// A failure also undoes the growth.
	small := importRandom(n, "small", 1<<20)
	files, err := filepath.Glob(n.Beside("nas/data/*/*"))
	n.Must(err)
	for _, file := range files {
		content, err := os.ReadFile(file)
		if n.Must(err); len(content) > 1<<19 {
			content[len(content)*3/4]++
			n.Must(os.WriteFile(file, content, 0o600))
		}
	}
	n.Fails(name, "backup", "restore", "nas", name, "--into", "small")
	if wantContents(n, "small", small); len(snapshotsOf(n, "small")) > 0 {
		t.Errorf("the failed restore has left the snapshots %v", snapshotsOf(n, "small"))
	}
}

// countDownloads puts a proxy in front of the environment's S3 server, which counts the bytes of data files.
func countDownloads(t *testing.T) *atomic.Int64 {
	target, err := url.Parse(os.Getenv("AWS_ENDPOINT_URL"))
	if err != nil {
		t.Fatal(err)
	}
	proxy, count := httputil.NewSingleHostReverseProxy(target), &atomic.Int64{}
	proxy.ModifyResponse = func(r *http.Response) error {
		if r.Request.Method == http.MethodGet && strings.Contains(r.Request.URL.Path, "/data/") {
			count.Add(r.ContentLength)
		}
		return nil
	}
	server := httptest.NewServer(proxy)
	t.Cleanup(server.Close)
	t.Setenv("AWS_ENDPOINT_URL", server.URL)
	return count
}

func TestLongRestoreInPlaceDownloadsDifferences(t *testing.T) {
	testenv.Long(t)
	startS3Gate(t, false)
	downloaded := countDownloads(t)
	n := testkit.Up(t, testkit.Dir(t), "--hosts", "1", "--meta-nodes", "1")
	want := importRandom(n, "db", 80<<20)
	n.OK("repo", "add", "s3", "s3://disks/one", "--hosts", "all", "--no-encrypt")
	name := backUp(n, "db", "s3").Name()
	const pieces, differing = 20, 20 * 64 << 10
	var writes []string
	for i := range pieces {
		writes = append(writes, fmt.Sprintf("write %dM 4k", 4*i))
	}
	for _, known := range []string{"the backup", "a later backup", "no backup"} {
		switch changeVolume(n, "db", writes...); known {
		case "a later backup":
			backUp(n, "db", "s3")
		case "no backup":
			for _, snapshot := range snapshotsOf(n, "db") {
				n.OK("snapshot", "rm", "db@"+snapshot)
			}
		}
		downloaded.Store(0)
		n.OK("backup", "restore", "s3", name, "--into", "db")
		got := downloaded.Load()
		if t.Logf("with the snapshot of %s: %d bytes", known, got); got < differing || got > differing*3/2 {
			t.Errorf("%d bytes were downloaded for %d that differ", got, differing)
		}
		wantContents(n, "db", want)
	}
}

func TestLongRestoreInPlaceInterrupted(t *testing.T) {
	testenv.Long(t)
	n := testkit.Up(t, testkit.Dir(t), "--processes", "--meta-nodes", "1")
	want, before := importRandom(n, "source", 24<<20), importRandom(n, "db", 16<<20)
	n.OK("repo", "add", "nas", n.Beside("nas"), "--hosts", "all", "--no-encrypt")
	backUp(n, "source", "nas")
	restore := []string{"backup", "restore", "nas", "source", "--into", "db", "--bwlimit", "2M"}

	id := detached(n, restore...)
	awaitCopying(n, id)
	n.Refuses("is being restored by task", restore[:6]...)
	n.Refuses("is being restored by task", "volume", "attach", "db")
	if again := detached(n, restore...); again != id {
		t.Errorf("the same command starts task %d beside task %d", again, id)
	}
	n.OK("task", "cancel", fmt.Sprint(id))
	wantContents(n, "db", before)

	id = detached(n, restore...)
	n.LoseHost(id, awaitCopying(n, id).Host)
	n.OK("task", "wait", fmt.Sprint(id))
	n.InSync("db")
	wantContents(n, "db", want)
	wantContents(n, fmt.Sprint("db@before-restore-", id), before)
}

// A tenant's user restores a VM that has since lost one disk and gained another.
func TestLongRestoreVMInPlace(t *testing.T) {
	testenv.Long(t)
	n := testkit.Up(t, testkit.Dir(t), "--hosts", "1", "--meta-nodes", "1")
	n.OK("tenant", "create", "acme")
	n.OK("repo", "add", "nas", n.Beside("nas"), "--hosts", "all", "--no-encrypt", "--tenant", "acme")
	bob, contents := n.LoggedIn("bob", "--tenant", "acme"), map[string][]byte{}
	for i, name := range []string{"acme.root", "acme.old", "acme.new"} {
		bob.Want("", "volume", "create", name, "--size", "4M", "--encrypt")
		contents[name] = changeVolume(n, name, fmt.Sprintf("write %dM 64k", i))
	}
	bob.Want("", "vm", "create", "acme.web", "--volume", "acme.root", "--disk", "acme.old", "--cpus", "1")
	bob.Want("--no-encrypt", "vm", "backup", "create", "acme.web", "nas")
	bob.Want("", "vm", "backup", "create", "acme.web", "nas", "--no-encrypt")
	bob.Want("", "vm", "disk", "rm", "acme.web", "acme.old")
	bob.Want("", "vm", "disk", "add", "acme.web", "acme.new")
	bob.Want("", "vm", "set", "acme.web", "--cpus", "2")
	changed := changeVolume(n, "acme.root", "write -P 7 0 2M")
	check := func(cpus uint32, disk string, root []byte) {
		t.Helper()
		vm, err := vmops.VMs(n.Session()).Get(t.Context(), "acme.web")
		if err != nil || vm.Cpus != cpus || !slices.Equal(vm.Disks, []string{disk}) {
			t.Fatalf("the VM is %v, %v", vm, err)
		}
		wantContents(n, "acme.root", root)
		wantContents(n, disk, contents[disk])
	}

	restore := []string{"vm", "restore", "nas", "acme.web", "--into", "acme.web"}
	bob.Want("is not a disk of VM acme.web", restore...)
	n.OK("volume", "rm", "acme.old", "--now")
	undo := undoCommand(t, bob.As(restore...))
	check(1, "acme.old", contents["acme.root"])
	bob.Want("", undo...)
	check(2, "acme.new", changed)

	n.OK(append(restore, "--without", "acme.root,acme.old")...)
	wantContents(n, "acme.root", changed)
}

func TestLongRestoresNeverShareATarget(t *testing.T) {
	testenv.Long(t)
	n := testkit.Up(t, testkit.Dir(t), "--hosts", "1", "--meta-nodes", "1")
	want, path := importRandom(n, "web", 24<<20), n.Beside("nas")
	n.OK("vm", "create", "web", "--volume", "web")
	n.OK("repo", "add", "nas", path, "--hosts", "all", "--no-encrypt")
	n.OK("vm", "backup", "create", "web", "nas")
	awaitWriter := func(name string) {
		s := n.Session()
		testkit.Until(t, "the first restore writes", func() bool {
			v, _ := s.Meta.Volume(t.Context(), name+".part")
			return v.GetChunkCount() > 0 && v.Borrowed
		})
	}
	for _, noun := range []string{"backup", "vm"} {
		name := noun + "-by-command"
		first := n.StartCommand(noun, "restore", path, "web", name, "--bwlimit", "4M")
		awaitWriter(name)
		n.Must(first.Process.Signal(syscall.SIGSTOP))
		n.Fails("another command is writing", noun, "restore", path, "web", name)
		n.Fails("is being filled by a command", noun, "restore", "nas", "web", name)
		n.Must(first.Process.Signal(syscall.SIGCONT))
		n.Must(first.Wait())
		wantContents(n, name, want)

		name = noun + "-by-task"
		id := detached(n, noun, "restore", "nas", "web", name, "--bwlimit", "1M")
		awaitWriter(name)
		for _, repo := range []string{path, "nas"} {
			n.Fails("is creating volume", noun, "restore", repo, "web", name)
		}
		n.OK("task", "cancel", fmt.Sprint(id))
	}

	// A command that was taken for dead must not remove what its successor has completed.
	first := n.StartCommand("backup", "restore", path, "web", "late", "--bwlimit", "4M")
	awaitWriter("late")
	n.Must(first.Process.Signal(syscall.SIGSTOP))
	n.OK("volume", "detach", "late.part", "--force")
	n.OK("backup", "restore", path, "web", "late")
	n.Must(first.Process.Signal(syscall.SIGCONT))
	if first.Wait() == nil {
		t.Error("both restores have succeeded")
	}
	wantContents(n, "late", want)
}
