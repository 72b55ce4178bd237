package cli

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chaos/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
)

// throughCrash starts a task, kills its worker once a volume or snapshot exists, and waits for the task.
func (n *localCluster) throughCrash(exists []string, command ...string) {
	n.t.Helper()
	id := n.ok(append(command, "--detach")...)
	until(n.t, "the task is under way", func() bool { return strings.Contains(n.cairn(exists[1:]...).out, exists[0]) })
	n.must(syscall.Kill(n.workerOf("host-1"), syscall.SIGKILL))
	n.ok("task", "wait", id)
	number, err := strconv.ParseUint(id, 10, 64)
	n.must(err)
	if v := n.awaitTask(number, "has ended", func(admin.TaskView) bool { return true }); v.Attempt < 2 {
		n.t.Errorf("%v ended before its worker was killed", command)
	}
}

// A tenant's user does everything with a VM. Backup and restore survive their worker, and a new
// cluster says what it lacks.
func TestLongVMOfATenantComesBack(t *testing.T) {
	testenv.Long(t)
	n := startUp(t, dir(t), "--hosts", "1", "--meta-nodes", "1", "--processes")
	base := filepath.Dir(n.dir)
	repo, file, data := filepath.Join(base, "repo"), filepath.Join(base, "disk"), bytes.Repeat([]byte("data"), 2<<20)
	n.must(os.WriteFile(file, data, 0o600))
	bob := func(args ...string) string {
		t.Helper()
		return tool(t, "env", append([]string{"HOME=" + base, "XDG_CONFIG_HOME=", bin(t)}, args...)...)
	}
	n.ok("tenant", "create", "acme", "--encrypt")
	n.ok("vm", "network", "create", "lan", "--bridge", "br0", "--subnet", "10.0.5.0/24", "--tenant", "acme")
	n.ok("repo", "add", "offsite", repo, "--hosts", "all", "--no-encrypt", "--tenant", "acme")
	bob("login", n.ok("user", "add", "bob", "--tenant", "acme"))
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
		vm backup acme.web offsite
		vm backup acme.web ` + filepath.Join(base, "own") + `
		vm rm acme.web --now
		volume rename acme.web acme.old
		vm restore offsite acme.web`) {
		bob(strings.Fields(line)...)
	}
	web := n.vmJSON("vm", "show", "acme.web")
	n.wantSeed(web, "acme-web")
	n.wantSeed(n.vmJSON("vm", "show", "acme.twin"), "acme-twin")

	n.throughCrash([]string{"acme.web@backup-", "vm", "snapshot", "ls", "acme.web"}, "vm", "backup", "acme.web", "offsite")
	n.throughCrash([]string{"acme.copy-seed", "volume", "ls"}, "vm", "restore", "offsite", "acme.web", "acme.copy")
	n.wantSeed(n.vmJSON("vm", "show", "acme.copy"), "acme-copy")
	if backups := n.ok("vm", "backup", "ls", "offsite"); !bytes.Equal(n.image("acme.copy"), data) || strings.Count(backups, "complete") != 2 || strings.Count(backups, "@") != 2 {
		t.Errorf("the copy differs, or the backups are:\n%s", backups)
	}
	n.kill()

	n = startUp(t, dir(t), "--hosts", "1", "--meta-nodes", "1")
	restore := []string{"vm", "restore", repo, "acme.web"}
	n.refuses("cairn tenant create acme", restore...)
	n.ok("tenant", "create", "acme", "--logical", "9M") // the disc does not fit
	advice := regexp.MustCompile("`cairn (vm network create .*)`").FindStringSubmatch(n.cairn(restore...).err)
	if advice == nil || n.volumes() != "[]" {
		t.Fatalf("without its network: %q, and the volumes %s", advice, n.volumes())
	}
	n.ok(strings.Fields(advice[1])...)
	n.fails("run the same command to resume", restore...)
	n.ok("tenant", "set", "acme", "--logical", "1G")
	n.fails("with other flags", append(restore, "--no-encrypt")...)
	if r := n.cairn(restore...); r.status != 0 || !strings.Contains(r.err, "volume acme.web is already restored") {
		t.Fatalf("resumed: %+v", r)
	}
	if back := n.vmJSON("vm", "show", "acme.web"); fmt.Sprint(back.Disks, back.NICs, back.Tenant) != fmt.Sprint(web.Disks, web.NICs, "acme") || !bytes.Equal(n.image("acme.web"), data) {
		t.Errorf("restored: %+v", back)
	}
}
