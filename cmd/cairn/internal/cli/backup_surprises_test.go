// This file checks that a backup or restore that exits with status 0 has done what its user expects.

package cli

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/health"
)

func TestBackupsDoWhatTheySay(t *testing.T) {
	t.Parallel()
	n := startUp(t, dir(t), "--meta-nodes", "1")
	repo := filepath.Join(filepath.Dir(n.dir), "repo")
	n.checkBackupAfterFailure(repo)
	n.checkDamagedIndex(repo)
	n.checkRestoredSettings(repo)
	n.checkRestoreIntoAnotherCluster(repo)

	n.fails("has no backup of volume", "backup", "verify", repo, "bd")
	n.refuses("pay is a volume", "backup", "create", "db", "pay")
}

// backupImage returns the contents of a backup.
func (n *localCluster) backupImage(repo, name string) []byte {
	n.t.Helper()
	file := filepath.Join(n.t.TempDir(), "image")
	n.ok("backup", "export", repo, name, file)
	b, err := os.ReadFile(file)
	if err != nil {
		n.t.Fatal(err)
	}
	return b
}

// checkOnlySnapshot checks that db has no snapshot but that of the named backup.
func (n *localCluster) checkOnlySnapshot(backup string) {
	n.t.Helper()
	want := []string{"backup-" + strings.TrimPrefix(backup, "db@")}
	if v := decodeJSON[health.Volume](n.t, n.ok("volume", "show", "db", "-o", "json")); !reflect.DeepEqual(v.Snapshots, want) {
		n.t.Errorf("db has the snapshots %v, want %v", v.Snapshots, want)
	}
}

// checkBackupAfterFailure checks that a backup holds the data as of its command, or as of the last
// --begin, whatever an earlier command left behind.
func (n *localCluster) checkBackupAfterFailure(repo string) {
	n.ok("volume", "create", "db", "--size", "16M")
	n.ok("backup", "create", "db", repo)
	data := filepath.Join(repo, "data")
	for i, flags := range [][]string{nil, {"--full"}} {
		n.writeTo("db", byte(2*i+1))
		// A file in place of the directory of objects makes the backup fail after its snapshot.
		if err := errors.Join(os.RemoveAll(data+".away"), os.MkdirAll(data, 0o700), os.Rename(data, data+".away"), os.WriteFile(data, nil, 0o600)); err != nil {
			n.t.Fatal(err)
		}
		n.fails("not a directory", append([]string{"backup", "create", "db", repo}, flags...)...)
		if err := errors.Join(os.Remove(data), os.Rename(data+".away", data)); err != nil {
			n.t.Fatal(err)
		}
		n.writeTo("db", byte(2*i+2))
		name := n.ok(append([]string{"backup", "create", "db", repo}, flags...)...)
		if !bytes.Equal(n.backupImage(repo, name), n.image("db")) {
			n.t.Errorf("%v: backup %s lacks what was written before its command", flags, name)
		}
		if w := decodeJSON[admin.Backup](n.t, n.ok("backup", "show", repo, name, "-o", "json")); (w.Base == "") != (flags != nil) {
			n.t.Errorf("with flags %q the backup has the base %q", flags, w.Base)
		}
		n.checkOnlySnapshot(name)
	}
	n.ok("backup", "create", "db", repo, "--begin") // never copied
	n.writeTo("db", 5)
	n.ok("backup", "create", "db", repo, "--begin")
	then := n.image("db")
	n.writeTo("db", 6)
	name := n.ok("backup", "create", "db", repo)
	if !bytes.Equal(n.backupImage(repo, name), then) {
		n.t.Errorf("backup %s does not hold the data of the last --begin", name)
	}
	n.checkOnlySnapshot(name)

	n.ok("volume", "create", "log", "--size", "16M")
	n.ok("backup", "create", "db", "log", repo, "--begin")
	name = n.ok("backup", "create", "db", repo, "--full") // as if the copy of the group were killed after db
	if w := decodeJSON[admin.Backup](n.t, n.ok("backup", "show", repo, name, "-o", "json")); w.Base != "" {
		n.t.Errorf("--full after --begin made an incremental backup: %+v", w)
	}
	if out := n.ok("backup", "create", "db", "log", repo); out != name+"\n"+strings.Replace(name, "db@", "log@", 1) {
		n.t.Errorf("the rest of a group printed %q, want both volumes", out)
	}

	n.ok("backup", "create", "db", repo, "--begin")
	all := decodeJSON[[]admin.Backup](n.t, n.ok("backup", "ls", repo, "-o", "json"))
	incomplete := all[len(all)-1]
	if r := n.cairn("backup", "rm", repo, "db@"+incomplete.ID); r.status != 0 || !strings.Contains(r.err, "cairn snapshot rm db@"+incomplete.Snapshot) {
		n.t.Errorf("removing an incomplete backup does not mention its snapshot: %d, %s", r.status, r.err)
	}
	n.ok("snapshot", "rm", "db@"+incomplete.Snapshot)
}

// checkDamagedIndex damages the index of the newest backup.
func (n *localCluster) checkDamagedIndex(repo string) {
	damaged := n.ok("backup", "create", "db", repo)
	if err := os.WriteFile(filepath.Join(repo, "volumes", "db", strings.TrimPrefix(damaged, "db@")), nil, 0o600); err != nil {
		n.t.Fatal(err)
	}
	if out := n.ok("backup", "ls", repo); !strings.HasSuffix(out, "damaged") {
		n.t.Errorf("backup ls:\n%s", out)
	}
	n.fails("newest intact backup", "backup", "restore", repo, "db", "r")
	name := n.ok("backup", "create", "db", repo)
	n.checkOnlySnapshot(name)
	if r := n.cairn("backup", "verify", repo); r.status != exitFailed || !strings.Contains(r.out, damaged) {
		n.t.Errorf("backup verify: %d, %s%s", r.status, r.out, r.err)
	}
	n.ok("backup", "rm", repo, damaged)
	n.ok("backup", "verify", repo)
}

// settings returns the settings of a volume that a backup records.
func (n *localCluster) settings(volume string) map[string]any {
	n.t.Helper()
	all, out := decodeJSON[map[string]any](n.t, n.ok("volume", "show", volume, "-o", "json")), map[string]any{}
	for _, key := range []string{"replicas", "failureDomain", "tenant", "thick", "encryptedWith", "tags", "qos"} {
		if all[key] != nil && all[key] != "" && all[key] != false {
			out[key] = all[key]
		}
	}
	if tags, ok := out["tags"].(map[string]any); ok {
		delete(tags, "restored-from")
		delete(tags, "csi-name")
	}
	return out
}

func (n *localCluster) checkRestoredSettings(repo string) {
	n.ok("tenant", "create", "acme")
	n.ok("volume", "create", "pay", "--size", "16M", "--tenant", "acme", "--encrypt", "--replicas", "2", "--thick", "--iops", "500", "--tag", "app=pay", "--tag", "csi-name=claim")
	n.writeTo("pay", 7)
	name := n.ok("backup", "create", "pay", repo)
	n.ok("backup", "restore", repo, "pay", "same")
	want := n.settings("pay")
	if got := n.settings("same"); len(want) != 7 || !reflect.DeepEqual(got, want) {
		n.t.Errorf("restored with %v, want %v", got, want)
	}
	if out := n.ok("volume", "show", "same", "-o", "json"); strings.Contains(out, "csi-name") {
		n.t.Errorf("the copy passes for the volume of a Kubernetes claim: %s", out)
	}
	n.refuses("choose one", "backup", "restore", repo, "pay", "other", "--no-encrypt", "--encrypt")
	override := []string{"backup", "restore", repo, "pay", "other", "--no-encrypt", "--tenant", "", "--replicas", "1"}
	n.ok("volume", "create", "other.part", "--size", "16M", "--encrypt", "--tag", "part-of=other", "--tag", "restored-from="+name) // a killed restore
	n.fails("interrupted restore with another tenant, key", override...)
	n.ok("volume", "rm", "other.part", "--now")
	n.ok(override...)
	if got := n.settings("other"); got["encryptedWith"] != nil || got["tenant"] != nil || got["replicas"] != 1.0 {
		n.t.Errorf("the flags do not override the settings: %v", got)
	}

	// A tenant's user may neither reserve space nor set limits, and restores into that tenant.
	n.ok("tenant", "create", "zeta")
	asBob := func(args ...string) result {
		return run(n.t, "env", append([]string{"HOME=" + filepath.Dir(n.dir), "XDG_CONFIG_HOME=", bin(n.t)}, args...)...)
	}
	asBob("login", n.ok("user", "add", "bob", "--tenant", "zeta"))
	r := asBob("backup", "restore", repo, "pay", "zeta.pay")
	if r.status != 0 || !strings.Contains(r.err, "I/O limits were not restored") || !strings.Contains(r.err, "was thick") {
		n.t.Fatalf("a tenant's restore: %d, %s", r.status, r.err)
	}
	if got := n.settings("zeta.pay"); got["tenant"] != "zeta" || got["encryptedWith"] != "default" {
		n.t.Errorf("a tenant's restore has %v", got)
	}
}

// checkRestoreIntoAnotherCluster restores a volume with two replicas into a cluster of one host.
func (n *localCluster) checkRestoreIntoAnotherCluster(repo string) {
	small := startUp(n.t, dir(n.t), "--hosts", "1", "--meta-nodes", "1")
	if r := small.cairn("backup", "restore", repo, "pay", "pay"); r.status != 0 || !strings.Contains(r.err, "had 2 replicas") {
		n.t.Fatalf("status %d, %s", r.status, r.err)
	}
	if got := small.settings("pay"); got["encryptedWith"] != "default" || got["tenant"] != "acme" || got["thick"] != true {
		n.t.Errorf("restored with %v", got)
	}
	if !bytes.Equal(small.image("pay"), n.image("pay")) {
		n.t.Error("the restored volume differs")
	}
}
