package cluster_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// The cluster goes on with one node. The other two return while it is down, and elect a leader.
func TestHostsIgnoreTheNodesThatARestoreLeftBehind(t *testing.T) {
	t.Parallel()
	c := testkit.NewMachines(t)
	c.StartAll("meta", 3)
	c.StartAll("host", 1)
	testkit.Until(t, "meta-3 is part of the cluster", func() bool {
		_, err := os.Stat(filepath.Join(c.Dir, "meta-3", "cluster-id"))
		return err == nil
	})
	c.Stop("meta-3", syscall.SIGKILL) // so that meta-1 has every command
	c.OK("volume", "create", "v", "--size", "64M", "--replicas", "1")
	c.WriteTo("v", 7)
	c.OK("volume", "detach", "v", "--force")
	c.OK("volume", "create", "last", "--size", "64M", "--replicas", "1") // a follower may not learn that it is committed
	c.Stop("meta-2", syscall.SIGKILL)
	c.Stop("host-1", syscall.SIGKILL)

	backup, dir := c.Beside("last.meta"), filepath.Join(c.Dir, "meta-1")
	c.Fails("--without-quorum", "meta", "backup", backup)
	c.OK("meta", "backup", backup, "--without-quorum")
	c.Fails("a file that does not exist yet", "meta", "backup", backup, "--without-quorum")
	c.Stop("meta-1", syscall.SIGKILL)
	c.Must(os.RemoveAll(dir))
	testkit.Tool(t, c.Program, "meta", "restore", backup, "--config", dir+".toml", "--only-member")
	c.Start("meta-1")
	c.Start("host-1")
	c.OK("volume", "trust", "--all")
	c.OK("volume", "show", "last")

	c.Stop("meta-1", syscall.SIGKILL)
	c.Start("meta-2")
	c.Start("meta-3")
	var record []string
	testkit.Until(t, "a command ignores the old nodes' leader", func() bool {
		r := c.Cairn("volume", "ls")
		if r.Status == testkit.ExitOK {
			t.Fatal("a command obeys the old nodes")
		}
		record = regexp.MustCompile(`delete (\S+\.json)`).FindStringSubmatch(r.Err)
		return record != nil
	})
	c.Must(os.Remove(record[1]))
	c.OK("volume", "rm", "v", "--now")
	c.Start("guard-1") // it knows only what the host has recorded
	for _, daemon := range []string{"host-1", "guard-1"} {
		testkit.Until(t, daemon+" ignores them", func() bool { return strings.Contains(c.Log(daemon), "from before the last restore") })
	}

	c.Start("meta-1")
	for _, node := range []string{"meta-2", "meta-3"} {
		testkit.Until(t, node+" has stopped", func() bool { return strings.Contains(c.Log(node), "is from before a restore") })
		c.Stop(node, syscall.SIGKILL)
	}
	testkit.Until(t, "the volume is attached", func() bool { return c.Cairn("volume", "attach", "v", "--host", "host-1").Status == testkit.ExitOK })
	testkit.Tool(t, "qemu-io", "-f", "raw", "-c", "read -P 7 0 64k", c.OK("volume", "attach", "v", "--host", "host-1"))
}

func TestStatusWarnsWithoutAMetadataBackup(t *testing.T) {
	t.Parallel()
	c := testkit.NewMachines(t)
	c.StartAll("meta", 3)
	c.StartAll("host", 1)
	c.Start("guard-1")
	backups := func(node string) string { return filepath.Join(c.Dir, "identity", node, "backups") }
	nodes := []string{"meta-1", "meta-2", "meta-3"}
	for _, node := range nodes {
		c.Must(os.WriteFile(backups(node), nil, 0o600))
	}
	c.OK("volume", "create", "v", "--size", "64M", "--replicas", "1")
	c.AwaitFinding("meta-no-backup", "repair it").Run("meta backup", c.Beside("meanwhile.meta"))
	for _, node := range nodes {
		c.Must(os.Remove(backups(node)))
	}
	c.AwaitRecovery()
	for _, node := range nodes {
		testkit.Until(t, node+" has a backup", func() bool {
			files, _ := filepath.Glob(backups(node) + "/*.meta")
			return len(files) == 1 && testkit.Run(t, c.Program, "meta", "restore", files[0], "--check").Status == testkit.ExitOK
		})
	}
}

func TestOtherProgramsRecogniseAStore(t *testing.T) {
	t.Parallel()
	testenv.Programs(t, "blkid", "wipefs", "mkfs.xfs")
	c := testkit.NewMachines(t)
	c.StartAll("meta", 3)
	disk := filepath.Join(c.Dir, "host-1", "store-1")
	for range 2 { // the second time, the store is like one of an earlier release
		c.StartAll("host", 1)
		c.Stop("host-1", syscall.SIGTERM)
		if out := testkit.Tool(t, "blkid", "-p", disk); !strings.Contains(out, `LABEL="cairn-`) {
			t.Fatalf("blkid prints %q", out)
		}
		if out, err := exec.Command("mkfs.xfs", disk).CombinedOutput(); err == nil || !strings.Contains(string(out), "appears to contain") {
			t.Fatalf("mkfs.xfs: %v: %s", err, out)
		}
		if out := testkit.Tool(t, "wipefs", "--all", disk); out == "" {
			t.Fatal("wipefs finds no signature")
		}
	}
}

// The node's identity directory is as old as the backup.
func TestRestoreDoesNotUndoARevocationUnnoticed(t *testing.T) {
	t.Parallel()
	c := testkit.Up(t, testkit.Dir(t), "--hosts", "1", "--meta-nodes", "1", "--processes")
	ann := c.LoggedIn("ann", "--role", "operator")
	c.OK("volume", "create", "v", "--size", "64M", "--replicas", "1")
	backup, old, dir := c.Beside("last.meta"), c.Dir+".old", filepath.Join(c.Dir, "meta-1")
	list := func(machine string) string { return filepath.Join(c.Dir, "identity", machine, "trust.json") }
	c.OK("meta", "backup", backup)
	testkit.Tool(t, "cp", list("meta-1"), c.Beside("trust.json"))
	c.OK("user", "rm", "ann")
	c.Interrupt()
	c.Must(os.Rename(dir, old))
	testkit.Tool(t, "cp", c.Beside("trust.json"), list("meta-1"))
	testkit.Tool(t, c.Program, "meta", "restore", backup, "--config", filepath.Join(old, "config.toml"))
	c = testkit.Up(t, c.Dir)
	c.Fails("later list of keys", "volume", "trust", "--all")
	c.Interrupt()
	testkit.Tool(t, "cp", list("host-1"), list("meta-1"))
	c = testkit.Up(t, c.Dir)
	c.OK("volume", "trust", "--all")
	if r := ann.As("volume", "ls"); r.Status == testkit.ExitOK {
		t.Error("the removed user is admitted")
	}
}

func TestLoginsRememberARestore(t *testing.T) {
	t.Parallel()
	c := testkit.Up(t, testkit.Dir(t), "--hosts", "1", "--meta-nodes", "1", "--processes")
	c.OK("tenant", "set", "acme", "--cpus", "1")
	users := []testkit.User{c.LoggedIn("ann", "--role", "operator"), c.LoggedIn("bob", "--tenant", "acme")}
	backup, old, dir := c.Beside("last.meta"), c.Dir+".old", filepath.Join(c.Dir, "meta-1")
	c.OK("meta", "backup", backup)
	c.Interrupt()
	c.Must(os.Rename(dir, old))
	testkit.Tool(t, c.Program, "meta", "restore", backup, "--config", filepath.Join(old, "config.toml"))
	c = testkit.Up(t, c.Dir)
	for _, u := range users {
		u.Want("", "volume", "ls")
	}
	c.Interrupt()

	c.Must(os.RemoveAll(dir))
	c.Must(os.Rename(old, dir))
	c.Must(os.Remove(filepath.Join(c.Dir, "host-1", "restored.json")))
	c = testkit.Up(t, c.Dir)
	for _, u := range users {
		if r := u.As("volume", "ls"); r.Status == testkit.ExitOK || !strings.Contains(r.Err, "restored.json") {
			t.Errorf("the old node was not ignored: %+v", r)
		}
	}
	users[0].Want("", "login", c.OK("user", "add", "eve", "--role", "operator"))
	users[0].Want("", "volume", "ls")
}

// The machines of all metadata nodes are reverted to snapshots, while the host keeps running.
func TestHostsIgnoreMetadataThatWentBack(t *testing.T) {
	t.Parallel()
	c := testkit.NewMachines(t)
	c.StartAll("meta", 3)
	c.StartAll("host", 1)
	whileStopped := func(change func(dir string)) {
		for _, node := range []string{"meta-1", "meta-2", "meta-3"} {
			c.Stop(node, syscall.SIGTERM)
			change(filepath.Join(c.Dir, node))
		}
		c.StartAll("meta", 3)
	}
	c.OK("volume", "create", "v", "--size", "64M", "--replicas", "1")
	c.WriteTo("v", 2)
	whileStopped(func(dir string) { testkit.Tool(t, "cp", "-a", dir, dir+".old") })
	for _, name := range []string{"v@a", "v@b", "v@c", "v@d"} {
		c.OK("snapshot", "create", name)
		c.WriteTo("v", 9)
	}
	whileStopped(func(dir string) {
		c.Must(os.RemoveAll(dir))
		c.Must(os.Rename(dir+".old", dir))
	})
	testkit.Until(t, "the host notices", func() bool { return strings.Contains(c.Log("host-1"), "gone back in time") })

	backup := c.Beside("reverted.meta")
	c.OK("meta", "backup", backup)
	c.Stop("host-1", syscall.SIGKILL)
	whileStopped(func(dir string) {
		c.Must(os.RemoveAll(dir))
		testkit.Tool(t, c.Program, "meta", "restore", backup, "--config", dir+".toml")
	})
	c.Start("host-1")
	c.OK("volume", "trust", "--all")
	testkit.Tool(t, "qemu-io", "-f", "raw", "-c", "read -P 9 0 64k", c.OK("volume", "attach", "v", "--host", "host-1"))
}
