package backup_test

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// Each case is a way in which a command could succeed with other data than its user means.
func TestNoCommandSucceedsWithWrongData(t *testing.T) {
	t.Parallel()
	up := testkit.Up(t, testkit.Dir(t), "--hosts", "1", "--meta-nodes", "1")
	up.OK("repo", "add", "nas", up.Beside("nas"), "--hosts", "all", "--no-encrypt")
	up.OK("tenant", "create", "a")
	up.OK("tenant", "create", "b")
	for name, check := range map[string]func(*testkit.Cluster){
		"reused volume name": checkReusedVolumeName, "reused VM name": checkReusedVMName, "another tenant": checkRestoreAcrossTenants,
		"abandoned begin": checkAbandonedBegin, "detach": checkDetachedBackupsInstant, "broken pipe": checkBrokenPipe,
		"replaced by its restore": checkReplacedByRestore, "reverted repository": checkRevertedRepository, "changed target": checkChangedTarget,
	} {
		t.Run(name, func(sub *testing.T) {
			up.T = sub
			defer func() { up.T = t }()
			check(up)
		})
	}
}

func checkReusedVolumeName(n *testkit.Cluster) {
	want := importRandom(n, "db", 1<<20)
	first := backUp(n, "db", "nas").Name()
	n.OK("volume", "rename", "db", "old")
	n.OK("volume", "create", "db", "--size", "1M")
	n.Fails("is of another volume", "backup", "restore", "nas", "db", "--into", "db")
	backUp(n, "db", "nas")
	n.Fails(first+" of an earlier one", "backup", "restore", "nas", "db", "new")
	n.Fails(first+" of an earlier one", "backup", "export", n.Beside("nas"), "db", n.Beside("db.raw"))
	n.OK("backup", "restore", "nas", first, "--into", "db")
	wantContents(n, "db", want)
}

func checkReusedVMName(n *testkit.Cluster) {
	n.OK("volume", "create", "os1", "os2", "--size", "1M")
	n.OK("vm", "create", "web", "--volume", "os1", "--memory", "64M")
	n.OK("vm", "backup", "create", "web", "nas")
	n.OK("vm", "restore", "nas", "web", "--into", "web")
	n.OK("vm", "backup", "create", "web", "nas")
	n.OK("vm", "restore", "nas", "web", "--into", "web")
	n.OK("vm", "rm", "web")
	n.OK("vm", "create", "web", "--volume", "os2", "--memory", "64M")
	n.Fails("is of another VM", "vm", "restore", "nas", "web", "--into", "web")
	n.OK("vm", "backup", "create", "web", "nas")
	n.Fails("more than one VM", "vm", "restore", "nas", "web", "copy")
}

// The backup that was restored is deleted, so later ones must pass on what it has shown.
func checkReplacedByRestore(n *testkit.Cluster) {
	want := importRandom(n, "mail", 1<<20)
	n.OK("vm", "create", "mx", "--volume", "mail", "--memory", "64M")
	n.OK("vm", "backup", "create", "mx", "nas")
	for range 2 {
		from := strings.TrimSpace(n.OK("vm", "backup", "create", "mx", "nas"))
		n.OK("vm", "rm", "mx")
		n.OK("volume", "rm", "mail")
		n.OK("vm", "restore", "nas", "mx")
		n.OK("vm", "backup", "create", "mx", "nas")
		n.OK("vm", "backup", "rm", "nas", from)
	}
	n.OK("backup", "restore", "nas", "mail", "mail-copy")
	wantContents(n, "mail-copy", want)
}

func checkRestoreAcrossTenants(n *testkit.Cluster) {
	for _, tenant := range []string{"a", "b"} {
		n.OK("volume", "create", tenant+".os", "--size", "1M", "--tenant", tenant)
		n.OK("vm", "create", tenant+".vm", "--volume", tenant+".os", "--memory", "64M", "--tenant", tenant)
	}
	n.OK("vm", "backup", "create", "a.vm", "nas")
	for _, args := range [][]string{{"backup", "restore", "nas", "a.os", "--into", "b.os"}, {"vm", "restore", "nas", "a.vm", "--into", "b.vm"}} {
		n.Refuses("add --across-tenants", args...)
		n.OK(append(args, "--across-tenants")...)
	}
}

func checkAbandonedBegin(n *testkit.Cluster) {
	repo, then := n.Beside("begun"), importRandom(n, "log", 1<<20)
	n.OK("backup", "create", "log", repo, "--begin")
	now := changeVolume(n, "log", "write 0 4k")
	names := strings.Fields(n.OK("backup", "create", "log", repo))
	if len(names) != 2 || !bytes.Equal(backupImage(n, repo, names[0]), then) || !bytes.Equal(backupImage(n, repo, "log"), now) {
		n.T.Fatalf("got the backups %v, want the begun one and one of the current data", names)
	}
	n.Fails("no begun backup", "backup", "create", "log", repo, "--finish")
	n.OK("backup", "create", "log", repo, "--begin")
	changeVolume(n, "log", "write 8k 4k")
	if name := n.OK("backup", "create", "log", repo, "--finish"); !bytes.Equal(backupImage(n, repo, name), now) {
		n.T.Errorf("backup %s does not hold the data as of --begin", name)
	}
}

// The second backup of each kind is queued behind the first, which is slow.
func checkDetachedBackupsInstant(n *testkit.Cluster) {
	importRandom(n, "busy", 2<<20)
	n.OK("vm", "create", "busy", "--volume", "busy", "--memory", "64M")
	for _, args := range [][]string{{"backup", "create", "busy", "nas"}, {"vm", "backup", "create", "busy", "nas"}} {
		detached(n, append(args, "--full", "--bwlimit", "1M")...)
		id := detached(n, args...)
		task, err := admin.Tasks(n.Session()).Get(n.T.Context(), id)
		if n.Must(err); task.Result == nil && task.GetProgress().GetStep() != "copy" && task.GetProgress().GetStep() != "bases" {
			n.T.Errorf("%v has returned before its snapshot: %v", args, task)
		}
		n.OK("task", "wait", fmt.Sprint(id))
	}
}

func checkBrokenPipe(n *testkit.Cluster) {
	const size = 4 << 20
	disk := make([]byte, size) // an MBR with one partition, from sector 1 to the end
	disk[450], disk[454], disk[510], disk[511] = 0x83, 1, 0x55, 0xaa
	binary.LittleEndian.PutUint32(disk[458:], size/512-1)
	n.Must(os.WriteFile(n.Beside("mbr"), disk, 0o600))
	for i, flags := range []string{"", "--format raw", "--format raw --size 8M"} {
		pipe := func(bytes int, name, more string) testkit.Result {
			script := fmt.Sprintf(`head -c %d "$1" | "$0" volume import %s%d - --dir "$2" %s %s`, bytes, name, i, flags, more)
			return testkit.Run(n.T, "sh", "-c", script, n.Program, n.Beside("mbr"), n.Dir)
		}
		if r := pipe(size/2, "cut", ""); r.Status == testkit.ExitOK || !strings.Contains(r.Err, "MBR partition table") {
			n.T.Fatalf("half a disk with %q: %+v", flags, r)
		}
		for _, r := range []testkit.Result{pipe(size/2, "cut", "--allow-truncated"), pipe(size, "whole", "")} {
			if r.Status != testkit.ExitOK {
				n.T.Errorf("with %q: %+v", flags, r)
			}
		}
	}
}

func checkRevertedRepository(n *testkit.Cluster) {
	dir := n.Beside("reverted")
	n.OK("repo", "add", "reverted", dir, "--hosts", "all", "--no-encrypt")
	want := importRandom(n, "ledger", 1<<20)
	n.OK("vm", "create", "books", "--volume", "ledger", "--memory", "64M")
	first := strings.TrimSpace(n.OK("vm", "backup", "create", "books", "reverted"))
	n.Must(exec.Command("cp", "-a", dir, dir+".then").Run())
	changeVolume(n, "ledger", "write 0 4k")
	n.OK("vm", "backup", "create", "books", "reverted")
	n.Must(os.RemoveAll(dir))
	n.Must(os.Rename(dir+".then", dir))

	n.Fails("name it: "+first, "vm", "restore", "reverted", "books", "--into", "books")
	n.Fails("the newest backup that was made there", "backup", "restore", "reverted", "ledger", "old-ledger")
	n.Fails("the newest backup that was made there", "backup", "export", "reverted", "ledger", n.Beside("ledger.raw"))
	n.OK("vm", "restore", "reverted", first, "--into", "books")
	wantContents(n, "ledger", want)
}

func checkChangedTarget(n *testkit.Cluster) {
	n.OK("volume", "create", "seen", "--size", "1M")
	n.OK("vm", "create", "seen", "--volume", "seen", "--memory", "64M")
	n.OK("vm", "backup", "create", "seen", "nas")
	for kind, restore := range map[string]string{"volume": "backup", "vm": "vm"} {
		tag := func() string {
			return testkit.Decode[struct{ ETag string }](n.T, n.OK(kind, "show", "seen", "-o", "json")).ETag
		}
		before := tag()
		n.OK(kind, "set", "seen", map[string]string{"volume": "--tag=changed=yes", "vm": "--cpus=2"}[kind])
		n.Fails("has changed", restore, "restore", "nas", "seen", "--into", "seen", "--if-match", before)
		n.OK(restore, "restore", "nas", "seen", "--into", "seen", "--if-match", tag())
	}
}
