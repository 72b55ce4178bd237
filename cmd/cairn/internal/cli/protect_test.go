package cli

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/health"
)

// A policy backs up a volume, a VM and the metadata, expires what it no longer keeps, and reports a
// repository that has gone away.
func TestPolicyProtectsVolumesVMsAndMetadata(t *testing.T) {
	n := startUp(t, dir(t), "--store-size", "1G", "--meta-nodes", "1")
	base := filepath.Dir(n.dir)
	repo, passphrase := filepath.Join(base, "repo"), filepath.Join(base, "passphrase")
	if err := os.WriteFile(passphrase, []byte("correct horse battery staple"), 0o600); err != nil {
		t.Fatal(err)
	}
	n.ok("volume", "create", "db", "os", "--size", "16M", "--tag", "env=prod")
	n.ok("volume", "create", "scratch", "--size", "16M")
	n.ok("vm", "create", "web", "--volume", "os", "--memory", "64M")
	n.writeTo("db", 1)
	n.ok("repo", "add", "safe", repo, "--hosts", "all", "--passphrase-file", passphrase)
	n.refuses("how many backups", "protect", "set", "prod", "--tag", "env=prod", "--to", "safe")
	n.ok("protect", "set", "prod", "--tag", "env=prod", "--metadata", "--every", "300d", "--to", "safe", "--keep-backups", "last=2")
	for range 3 {
		n.ok("protect", "run", "prod")
	}
	n.writeTo("db", 2)
	n.ok("protect", "run", "prod", "db")

	p := decodeJSON[health.Policy](t, n.ok("protect", "show", "prod", "-o", "json"))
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
	if listed := decodeJSON[[]struct{ Volume string }](t, n.ok("backup", "ls", "safe", "-o", "json")); len(listed) != 4 {
		t.Errorf("want two backups each of db and os: %v", listed)
	}
	if snapshots := decodeJSON[[]struct{ Name string }](t, n.ok("snapshot", "ls", "-o", "json")); len(snapshots) != 2 {
		t.Errorf("want only the bases of the next backups: %v", snapshots)
	}
	n.ok("backup", "restore", "safe", "db", "back")
	if !bytes.Equal(n.image("back"), n.image("db")) {
		t.Error("the newest backup differs from the volume")
	}
	if r := run(t, bin(t), "meta", "restore", "latest", "--from", repo, "--passphrase-file", passphrase, "--check"); r.status != exitOK || !strings.Contains(r.out, "intact") {
		t.Errorf("the metadata's backup: %+v", r)
	}
	n.refuses("there is no repository sage", "vm", "backup", "web", "sage")
	for _, b := range decodeJSON[[]admin.Backup](t, n.ok("backup", "ls", "safe", "-o", "json")) {
		n.refuses("is a recovery point of policy prod", "backup", "rm", "safe", b.Name())
	}
	n.awaitStatus(0, "volumes without a policy: scratch", "LAST BACKUP")

	if err := os.Rename(repo, repo+".unmounted"); err != nil {
		t.Fatal(err)
	}
	n.ok("protect", "run", "prod", "db", "--detach")
	n.awaitStatus(1, "policy prod: the run makes no progress for volume db")
	if err := os.Rename(repo+".unmounted", repo); err != nil {
		t.Fatal(err)
	}
	n.awaitStatus(0)
	n.ok("protect", "pause", "prod")
	n.ok("protect", "run", "prod", "db")
	before := n.snapshotsOf("db")
	backups := strings.Count(n.ok("backup", "ls", "safe"), "db@prod-")
	n.ok("protect", "run", "prod", "db")
	if after, listed := n.snapshotsOf("db"), n.ok("backup", "ls", "safe"); len(after) != len(before)+1 || strings.Count(listed, "db@prod-") != backups+1 {
		t.Errorf("a paused policy has expired something: snapshots %v, then %v, and %d backups, then\n%s", before, after, backups, listed)
	}
	n.ok("protect", "rm", "prod", "--drop-snapshots")
	if out := n.ok("snapshot", "ls", "-o", "json"); strings.Contains(out, "prod-") || !strings.Contains(n.ok("backup", "ls", "safe"), "db@prod-") {
		t.Errorf("after the policy's removal: %s", out)
	}
}

func TestProtectRunWarnsOfMissingNames(t *testing.T) {
	t.Parallel()
	n := startUp(t, dir(t), "--hosts", "1", "--meta-nodes", "1")
	n.ok("volume", "create", "db", "--size", "16M")
	n.ok("protect", "set", "prod", "--volume", "db", "--volume", "logs", "--every", "300d", "--keep", "last=2")
	if r := n.cairn("protect", "run", "prod"); r.status != exitOK || !strings.Contains(r.err, "does not exist: volume logs") {
		t.Errorf("%+v", r)
	}
	n.refuses("names volume logs, which does not exist", "protect", "run", "prod", "logs")
}
