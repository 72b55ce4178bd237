package backup_test

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// A policy backs up a volume, a VM and the metadata, expires what it no longer keeps, and reports a
// repository that has gone away.
func TestPolicyProtectsVolumesVMsAndMetadata(t *testing.T) {
	t.Parallel()
	n := testkit.Up(t, testkit.Dir(t), "--store-size", "1G", "--meta-nodes", "1")
	base := n.Beside("")
	repo, passphrase := filepath.Join(base, "repo"), filepath.Join(base, "passphrase")
	if err := os.WriteFile(passphrase, []byte("correct horse battery staple"), 0o600); err != nil {
		t.Fatal(err)
	}
	n.OK("volume", "create", "db", "os", "--size", "16M", "--tag", "env=prod")
	n.OK("volume", "create", "scratch", "--size", "16M")
	n.OK("vm", "create", "web", "--volume", "os", "--memory", "64M")
	n.WriteTo("db", 1)
	n.OK("repo", "add", "safe", repo, "--hosts", "all", "--passphrase-file", passphrase)
	n.Refuses("how many backups", "protect", "set", "prod", "--tag", "env=prod", "--to", "safe")
	n.OK("protect", "set", "prod", "--tag", "env=prod", "--metadata", "--every", "300d", "--to", "safe", "--keep-backups", "last=2")
	for range 3 {
		n.OK("protect", "run", "prod")
	}
	n.WriteTo("db", 2)
	n.OK("protect", "run", "prod", "db")

	p := testkit.Decode[health.Policy](t, n.OK("protect", "show", "prod", "-o", "json"))
	var labels []string
	for _, s := range p.Subjects {
		labels = append(labels, s.Label())
		backups := slices.DeleteFunc(slices.Clone(s.Points), func(x health.RecoveryPoint) bool { return x.Kind != "backup" })
		if s.State != "ok" || len(backups) != 2 {
			t.Errorf("%+v", s)
		}
	}
	if got := strings.Join(labels, ", "); got != "metadata, VM web, volume db" {
		t.Errorf("the policy protects %s", got)
	}
	if listed := testkit.Decode[[]struct{ Volume string }](t, n.OK("backup", "ls", "safe", "-o", "json")); len(listed) != 4 {
		t.Errorf("want two backups each of db and os: %v", listed)
	}
	if snapshots := testkit.Decode[[]struct{ Name string }](t, n.OK("snapshot", "ls", "-o", "json")); len(snapshots) != 2 {
		t.Errorf("want only the bases of the next backups: %v", snapshots)
	}
	n.OK("backup", "restore", "safe", "db", "back")
	if !bytes.Equal(n.Image("back"), n.Image("db")) {
		t.Error("the newest backup differs from the volume")
	}
	if r := testkit.Run(t, testkit.Binary(t), "meta", "restore", "latest", "--from", repo, "--passphrase-file", passphrase, "--check"); r.Status != testkit.ExitOK || !strings.Contains(r.Out, "intact") {
		t.Errorf("the metadata's backup: %+v", r)
	}
	n.Refuses("there is no repository sage", "vm", "backup", "web", "sage")
	for _, b := range testkit.Decode[[]backupops.Backup](t, n.OK("backup", "ls", "safe", "-o", "json")) {
		n.Refuses("is a recovery point of policy prod", "backup", "rm", "safe", b.Name())
	}
	n.AwaitStatus(0, "volumes without a policy: scratch", "LAST BACKUP")

	if err := os.Rename(repo, repo+".unmounted"); err != nil {
		t.Fatal(err)
	}
	earlier := snapshotsOf(n, "db")
	if n.OK("protect", "run", "prod", "db", "--detach"); slices.Equal(snapshotsOf(n, "db"), earlier) {
		t.Error("the run has returned before its snapshot")
	}
	n.AwaitStatus(1, "policy prod: the run makes no progress for volume db")
	n.AwaitFinding("policy-run-waiting", "fix the cause")
	if err := os.Rename(repo+".unmounted", repo); err != nil {
		t.Fatal(err)
	}
	n.AwaitRecovery()
	n.OK("protect", "pause", "prod")
	n.OK("protect", "run", "prod", "db")
	before := snapshotsOf(n, "db")
	backups := strings.Count(n.OK("backup", "ls", "safe"), "db@prod-")
	n.OK("protect", "run", "prod", "db")
	if after, listed := snapshotsOf(n, "db"), n.OK("backup", "ls", "safe"); len(after) != len(before)+1 || strings.Count(listed, "db@prod-") != backups+1 {
		t.Errorf("a paused policy has expired something: snapshots %v, then %v, and %d backups, then\n%s", before, after, backups, listed)
	}
	n.OK("protect", "rm", "prod", "--drop-snapshots")
	if out := n.OK("snapshot", "ls", "-o", "json"); strings.Contains(out, "prod-") || !strings.Contains(n.OK("backup", "ls", "safe"), "db@prod-") {
		t.Errorf("after the policy's removal: %s", out)
	}
}

func TestProtectRunFailsForMissingNames(t *testing.T) {
	t.Parallel()
	n := testkit.Shared(t)
	n.OK("volume", "create", "db", "--size", "16M")
	n.OK("protect", "set", "prod", "--volume", "db", "--volume", "logs", "--every", "300d", "--keep", "last=2")
	if r := n.Cairn("protect", "run", "prod"); r.Status == testkit.ExitOK || !strings.Contains(r.Err, "does not exist: volume logs") || len(snapshotsOf(n, "db")) == 0 {
		t.Errorf("%+v", r)
	}
	n.Refuses("names volume logs, which does not exist", "protect", "run", "prod", "logs")
}
