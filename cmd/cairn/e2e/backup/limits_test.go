package backup_test

import (
	"bytes"
	"crypto/rand"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

func startForLimits(t *testing.T, flags ...string) *testkit.Cluster {
	testenv.Long(t)
	t.Parallel()
	n := testkit.Up(t, testkit.Dir(t), append([]string{"--hosts", "1", "--meta-nodes", "1"}, flags...)...)
	n.OK("repo", "add", "nas", n.Beside("nas"), "--hosts", "all", "--no-encrypt")
	return n
}

func importNoise(n *testkit.Cluster, volume string, size int) {
	data := make([]byte, size)
	rand.Read(data)
	n.Must(os.WriteFile(n.Beside("noise"), data, 0o600))
	n.OK("volume", "import", volume, n.Beside("noise"))
}

func TestLongDrillNeedsNoSpace(t *testing.T) {
	n := startForLimits(t, "--store-size", "512M")
	importNoise(n, "db", 200<<20)
	n.OK("vm", "create", "web", "--volume", "db", "--memory", "64M")
	n.OK("protect", "set", "p", "--all", "--every", "300d", "--to", "nas", "--keep-backups", "last=2")
	n.OK("protect", "run", "p")
	n.OK("protect", "drill", "p")
	n.OK("protect", "set", "p", "--boot")
	if r := n.Cairn("protect", "drill", "p"); r.Status == testkit.ExitOK || !strings.Contains(r.Err, "would fill the stores") {
		t.Errorf("with --boot: %+v", r)
	}
}

// At their limits, the slow copies would take minutes.
func TestLongBandwidthLimits(t *testing.T) {
	n := startForLimits(t)
	n.OK("tenant", "create", "acme")
	n.OK("repo", "add", "own", n.Beside("own"), "--hosts", "all", "--no-encrypt", "--tenant", "acme", "--bwlimit", "1M")
	n.Refuses("too low", "repo", "set", "own", "--bwlimit", "4K")
	importNoise(n, "acme.db", 128<<20)
	n.OK("volume", "set", "acme.db", "--tenant", "acme")
	slow := fmt.Sprint(detached(n, "backup", "create", "acme.db", "own"))
	for range 2 {
		n.OK("backup", "create", "acme.db", "nas", "--full")
	}
	if task := testkit.Decode[admin.TaskView](t, n.OK("task", "show", slow, "-o", "json")); task.State != "running" {
		t.Errorf("the limited backup was not overtaken: %+v", task)
	}
	n.OK("repo", "set", "own", "--bwlimit", "0")
	n.OK("task", "wait", slow)

	n.OK("tenant", "set", "acme", "--bandwidth", "1M")
	bob, ended := n.LoggedIn("bob", "--tenant", "acme"), make(chan testkit.Result, 1)
	go func() { ended <- bob.As("backup", "export", "own", "acme.db", n.Beside("slow")) }()
	for range 3 {
		n.OK("backup", "export", "own", "acme.db", n.Beside("fast"))
		n.Must(os.Remove(n.Beside("fast")))
	}
	overtaken := len(ended) == 0
	n.Must(os.RemoveAll(n.Beside("own/data"))) // ends the export
	if r := <-ended; !overtaken {
		t.Errorf("the tenant's export was not overtaken: %+v", r)
	}
}

func TestLongPartOfIsAnOrdinaryTag(t *testing.T) {
	n := startForLimits(t)
	n.OK("volume", "create", "db", "--size", "4M", "--tag", "part-of=shop")
	n.Refuses("is reserved", "volume", "set", "db", "--tag", "cairn.image=x")
	n.Refuses("is reserved", "volume", "create", "a", "b", "--size", "4M", "--tag", "cairn.seed=x")
	n.OK("protect", "set", "p", "--all", "--every", "300d", "--to", "nas", "--keep-backups", "last=2")
	n.OK("protect", "run", "p")
	for name, repo := range map[string]string{"by-task": "nas", "by-command": n.Beside("nas")} {
		n.OK("backup", "restore", repo, "db", name)
		if v := testkit.Decode[health.Volume](t, n.OK("volume", "show", name, "-o", "json")); v.Tags["part-of"] != "shop" {
			t.Errorf("volume %s has the tags %v", name, v.Tags)
		}
	}
}

func TestLongVMBackupWithoutAScratchDisk(t *testing.T) {
	n := startForLimits(t)
	importNoise(n, "os", 1<<20)
	importNoise(n, "tmp", 2<<20)
	importNoise(n, "data", 3<<20)
	n.OK("vm", "create", "web", "--volume", "os", "--disk", "tmp", "--disk", "data", "--memory", "64M")
	n.Refuses("is not a data disk", "vm", "backup", "create", "web", "nas", "--without", "os")
	check := func(repo, name string) {
		t.Helper()
		n.OK("vm", "restore", repo, "web", name)
		vm, err := vmops.VMs(n.Session()).Get(t.Context(), name)
		n.Must(err)
		if len(vm.Disks) != 2 || !bytes.Equal(n.Image(vm.Disks[0]), make([]byte, 2<<20)) || !bytes.Equal(n.Image(vm.Disks[1]), n.Image("data")) {
			t.Errorf("VM %s has the wrong disks: %v", name, vm.Disks)
		}
		if all := n.OK("backup", "ls", repo); strings.Contains(all, "tmp@") {
			t.Errorf("the backups are %s", all)
		}
	}
	for name, repo := range map[string]string{"by-task": "nas", "by-command": n.Beside("path")} {
		n.OK("vm", "backup", "create", "web", repo, "--without", "tmp")
		check(repo, name)
	}
	if left := snapshotsOf(n, "tmp"); len(left) > 0 {
		t.Errorf("the scratch disk has the snapshots %v", left)
	}
	n.OK("protect", "set", "p", "--vm", "web", "--without", "tmp", "--every", "300d", "--to", "nas", "--keep-backups", "last=1")
	n.OK("protect", "run", "p")
	n.OK("protect", "drill", "p")
	check("nas", "by-policy")
	n.AwaitStatus(0)
	scratch := n.Image("tmp")
	if n.OK("vm", "restore", "nas", "web", "--into", "web"); !bytes.Equal(n.Image("tmp"), scratch) {
		t.Error("a restore in place has changed the scratch disk")
	}
}
