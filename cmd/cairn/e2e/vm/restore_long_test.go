package vm_test

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// throughCrash starts a task, kills its worker once a volume or snapshot exists, and waits for the task.
func throughCrash(n *testkit.Cluster, exists []string, command ...string) {
	n.T.Helper()
	id := n.OK(append(command, "--detach")...)
	testkit.Until(n.T, "the task is under way", func() bool { return strings.Contains(n.Cairn(exists[1:]...).Out, exists[0]) })
	n.Must(syscall.Kill(n.WorkerOf("host-1"), syscall.SIGKILL))
	n.OK("task", "wait", id)
	number, err := strconv.ParseUint(id, 10, 64)
	n.Must(err)
	if v := n.AwaitTask(number, "has ended", func(admin.TaskView) bool { return true }); v.Attempt < 2 {
		n.T.Errorf("%v ended before its worker was killed", command)
	}
}

// A tenant's user does everything with a VM. Backup and restore survive their worker, and a new
// cluster says what it lacks.
func TestLongVMOfATenantComesBack(t *testing.T) {
	testenv.Long(t)
	n := testkit.Up(t, testkit.Dir(t), "--hosts", "1", "--meta-nodes", "1", "--processes")
	base := n.Beside("")
	repo, file, data := filepath.Join(base, "repo"), filepath.Join(base, "disk"), bytes.Repeat([]byte("data"), 2<<20)
	n.Must(os.WriteFile(file, data, 0o600))
	bob := func(args ...string) string {
		t.Helper()
		return testkit.Tool(t, "env", append([]string{"HOME=" + base, "XDG_CONFIG_HOME=", testkit.Binary(t)}, args...)...)
	}
	n.OK("tenant", "create", "acme", "--encrypt")
	n.OK("vm", "network", "create", "lan", "--bridge", "br0", "--subnet", "10.0.5.0/24", "--tenant", "acme")
	n.OK("repo", "add", "offsite", repo, "--hosts", "all", "--no-encrypt", "--tenant", "acme")
	bob("login", n.OK("user", "add", "bob", "--tenant", "acme"))
	for line := range strings.Lines(`image import acme.image ` + file + `
		vm create acme.web --image acme.image --nic network=lan
		vm set acme.web --firmware uefi --tpm --cdrom acme.image
		vm snapshot acme.web@a
		vm disk rm acme.web acme.web-tpm
		volume undelete acme.web-tpm --name acme.old-tpm
		vm disk add acme.web acme.old-tpm --as tpm
		vm rollback acme.web@a --new-addresses
		vm clone acme.web@a acme.twin --new-tpm
		vm rm acme.web
		vm undelete acme.web
		vm backup acme.web offsite --no-encrypt
		vm backup --no-encrypt acme.web ` + filepath.Join(base, "own") + `
		vm rm acme.web --now
		volume rename acme.web acme.old
		vm restore offsite acme.web`) {
		bob(strings.Fields(line)...)
	}
	web := vmJSON(n, "vm", "show", "acme.web")
	wantSeed(n, web, "acme-web")
	wantSeed(n, vmJSON(n, "vm", "show", "acme.twin"), "acme-twin")

	throughCrash(n, []string{"acme.web@backup-", "vm", "snapshot", "ls", "acme.web"}, "vm", "backup", "acme.web", "offsite", "--no-encrypt")
	latest := slices.Max(regexp.MustCompile(`acme\.web@\S+`).FindAllString(n.OK("vm", "backup", "ls", "offsite"), -1)) // two VMs have had that name
	throughCrash(n, []string{"acme.copy-seed", "volume", "ls"}, "vm", "restore", "offsite", latest, "acme.copy")
	wantSeed(n, vmJSON(n, "vm", "show", "acme.copy"), "acme-copy")
	if backups := n.OK("vm", "backup", "ls", "offsite"); !bytes.Equal(n.Image("acme.copy"), data) || strings.Count(backups, "complete") != 2 || strings.Count(backups, "@") != 2 {
		t.Errorf("the copy differs, or the backups are:\n%s", backups)
	}
	n.Kill()

	n = testkit.Up(t, testkit.Dir(t), "--hosts", "1", "--meta-nodes", "1")
	restore := []string{"vm", "restore", repo, latest}
	n.Refuses("cairn tenant create acme", restore...)
	n.OK("tenant", "create", "acme", "--logical", "9M") // the disc does not fit
	advice := regexp.MustCompile("`cairn (vm network create .*)`").FindStringSubmatch(n.Cairn(restore...).Err)
	if advice == nil || n.Volumes() != "[]" {
		t.Fatalf("without its network: %q, and the volumes %s", advice, n.Volumes())
	}
	n.OK(strings.Fields(advice[1])...)
	n.Fails("run the same command to resume", restore...)
	n.OK("tenant", "set", "acme", "--logical", "1G")
	n.Fails("with other flags", append(restore, "--no-encrypt")...)
	if r := n.Cairn(restore...); r.Status != 0 || !strings.Contains(r.Err, "volume acme.web is already restored") {
		t.Fatalf("resumed: %+v", r)
	}
	if back := vmJSON(n, "vm", "show", "acme.web"); fmt.Sprint(back.Disks, back.NICs, back.Tenant) != fmt.Sprint(web.Disks, web.NICs, "acme") || !bytes.Equal(n.Image("acme.web"), data) {
		t.Errorf("restored: %+v", back)
	}
}
