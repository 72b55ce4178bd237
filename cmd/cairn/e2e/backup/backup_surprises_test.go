// This file checks that a backup or restore that exits with status 0 has done what its user expects.

package backup_test

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

func TestBackupsDoWhatTheySay(t *testing.T) {
	t.Parallel()
	n := testkit.Up(t, testkit.Dir(t), "--meta-nodes", "1")
	repo := n.Beside("repo")
	checkBackupAfterFailure(n, repo)
	checkDamagedIndex(n, repo)
	checkRestoredSettings(n, repo)
	checkRestoreIntoAnotherCluster(n, repo)

	n.Fails("has no backup of volume", "backup", "verify", repo, "bd")
	n.Refuses("pay is a volume", "backup", "create", "db", "pay")
}

// backupImage returns the contents of a backup.
func backupImage(n *testkit.Cluster, repo, name string) []byte {
	n.T.Helper()
	file := filepath.Join(n.T.TempDir(), "image")
	n.OK("backup", "export", repo, name, file, "--no-encrypt")
	b, err := os.ReadFile(file)
	if err != nil {
		n.T.Fatal(err)
	}
	return b
}

// checkOnlySnapshot checks that db has no snapshot but that of the named backup.
func checkOnlySnapshot(n *testkit.Cluster, backup string) {
	n.T.Helper()
	want := []string{"backup-" + strings.TrimPrefix(backup, "db@")}
	if v := testkit.Decode[health.Volume](n.T, n.OK("volume", "show", "db", "-o", "json")); !reflect.DeepEqual(v.Snapshots, want) {
		n.T.Errorf("db has the snapshots %v, want %v", v.Snapshots, want)
	}
}

// checkBackupAfterFailure checks that a backup holds the data as of its command, or as of the last
// --begin, whatever an earlier command left behind.
func checkBackupAfterFailure(n *testkit.Cluster, repo string) {
	n.OK("volume", "create", "db", "--size", "16M")
	n.OK("backup", "create", "db", repo)
	data := filepath.Join(repo, "data")
	for i, flags := range [][]string{nil, {"--full"}} {
		n.WriteTo("db", byte(2*i+1))
		// A file in place of the directory of objects makes the backup fail after its snapshot.
		if err := errors.Join(os.RemoveAll(data+".away"), os.MkdirAll(data, 0o700), os.Rename(data, data+".away"), os.WriteFile(data, nil, 0o600)); err != nil {
			n.T.Fatal(err)
		}
		n.Fails("not a directory", append([]string{"backup", "create", "db", repo}, flags...)...)
		if err := errors.Join(os.Remove(data), os.Rename(data+".away", data)); err != nil {
			n.T.Fatal(err)
		}
		n.WriteTo("db", byte(2*i+2))
		name := n.OK(append([]string{"backup", "create", "db", repo}, flags...)...)
		if !bytes.Equal(backupImage(n, repo, name), n.Image("db")) {
			n.T.Errorf("%v: backup %s lacks what was written before its command", flags, name)
		}
		if w := testkit.Decode[backupops.Backup](n.T, n.OK("backup", "show", repo, name, "-o", "json")); (w.Base == "") != (flags != nil) {
			n.T.Errorf("with flags %q the backup has the base %q", flags, w.Base)
		}
		checkOnlySnapshot(n, name)
	}
	n.OK("backup", "create", "db", repo, "--begin") // never copied
	n.WriteTo("db", 5)
	n.OK("backup", "create", "db", repo, "--begin")
	then := n.Image("db")
	n.WriteTo("db", 6)
	name := n.OK("backup", "create", "db", repo, "--finish")
	if !bytes.Equal(backupImage(n, repo, name), then) {
		n.T.Errorf("backup %s does not hold the data of the last --begin", name)
	}
	checkOnlySnapshot(n, name)

	n.OK("volume", "create", "log", "--size", "16M")
	n.OK("backup", "create", "db", "log", repo, "--begin")
	name = n.OK("backup", "create", "db", repo, "--finish", "--full") // as if the copy of the group were killed after db
	if w := testkit.Decode[backupops.Backup](n.T, n.OK("backup", "show", repo, name, "-o", "json")); w.Base != "" {
		n.T.Errorf("--full after --begin made an incremental backup: %+v", w)
	}
	if out := n.OK("backup", "create", "db", "log", repo, "--finish"); out != name+"\n"+strings.Replace(name, "db@", "log@", 1) {
		n.T.Errorf("the rest of a group printed %q, want both volumes", out)
	}

	n.OK("backup", "create", "db", repo, "--begin")
	all := testkit.Decode[[]backupops.Backup](n.T, n.OK("backup", "ls", repo, "-o", "json"))
	incomplete := all[len(all)-1]
	if r := n.Cairn("backup", "rm", repo, "db@"+incomplete.ID); r.Status != 0 || !strings.Contains(r.Err, "cairn snapshot rm db@"+incomplete.Snapshot) {
		n.T.Errorf("removing an incomplete backup does not mention its snapshot: %d, %s", r.Status, r.Err)
	}
	n.OK("snapshot", "rm", "db@"+incomplete.Snapshot)
}

// checkDamagedIndex damages the index of the newest backup.
func checkDamagedIndex(n *testkit.Cluster, repo string) {
	damaged := n.OK("backup", "create", "db", repo)
	if err := os.WriteFile(filepath.Join(repo, "volumes", "db", strings.TrimPrefix(damaged, "db@")), nil, 0o600); err != nil {
		n.T.Fatal(err)
	}
	if out := n.OK("backup", "ls", repo); !strings.HasSuffix(out, "damaged") {
		n.T.Errorf("backup ls:\n%s", out)
	}
	n.Fails("newest intact backup", "backup", "restore", repo, "db", "r")
	name := n.OK("backup", "create", "db", repo)
	checkOnlySnapshot(n, name)
	if r := n.Cairn("backup", "verify", repo); r.Status != testkit.ExitFailed || !strings.Contains(r.Out, damaged) {
		n.T.Errorf("backup verify: %d, %s%s", r.Status, r.Out, r.Err)
	}
	n.OK("backup", "rm", repo, damaged)
	n.OK("backup", "verify", repo)
}

// settingsOf returns the settings of a volume that a backup records.
func settingsOf(n *testkit.Cluster, volume string) map[string]any {
	n.T.Helper()
	all, out := testkit.Decode[map[string]any](n.T, n.OK("volume", "show", volume, "-o", "json")), map[string]any{}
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

func checkRestoredSettings(n *testkit.Cluster, repo string) {
	n.OK("tenant", "create", "acme")
	n.OK("volume", "create", "pay", "--size", "16M", "--tenant", "acme", "--encrypt", "--replicas", "2", "--thick", "--iops", "500", "--tag", "app=pay", "--tag", "csi-name=claim")
	n.WriteTo("pay", 7)
	name := n.OK("backup", "create", "pay", repo, "--no-encrypt")
	n.OK("backup", "restore", repo, "pay", "same")
	want := settingsOf(n, "pay")
	if got := settingsOf(n, "same"); len(want) != 7 || !reflect.DeepEqual(got, want) {
		n.T.Errorf("restored with %v, want %v", got, want)
	}
	if out := n.OK("volume", "show", "same", "-o", "json"); strings.Contains(out, "csi-name") {
		n.T.Errorf("the copy passes for the volume of a Kubernetes claim: %s", out)
	}
	n.Refuses("choose one", "backup", "restore", repo, "pay", "other", "--no-encrypt", "--encrypt")
	override := []string{"backup", "restore", repo, "pay", "other", "--no-encrypt", "--tenant", "", "--replicas", "1"}
	n.OK("volume", "create", "other.part", "--size", "16M", "--encrypt", "--tag", "part-of=other", "--tag", "restored-from="+name) // a killed restore
	n.Fails("interrupted restore with another tenant, key", override...)
	n.OK("volume", "rm", "other.part", "--now")
	n.OK(override...)
	if got := settingsOf(n, "other"); got["encryptedWith"] != nil || got["tenant"] != nil || got["replicas"] != 1.0 {
		n.T.Errorf("the flags do not override the settings: %v", got)
	}

	// A tenant's user may neither reserve space nor set limits, and restores into that tenant.
	n.OK("tenant", "create", "zeta")
	asBob := func(args ...string) testkit.Result {
		return testkit.Run(n.T, "env", append([]string{"HOME=" + n.Beside(""), "XDG_CONFIG_HOME=", testkit.Binary(n.T)}, args...)...)
	}
	asBob("login", n.OK("user", "add", "bob", "--tenant", "zeta"))
	r := asBob("backup", "restore", repo, "pay", "zeta.pay")
	if r.Status != 0 || !strings.Contains(r.Err, "I/O limits were not restored") || !strings.Contains(r.Err, "was thick") {
		n.T.Fatalf("a tenant's restore: %d, %s", r.Status, r.Err)
	}
	if got := settingsOf(n, "zeta.pay"); got["tenant"] != "zeta" || got["encryptedWith"] != "default" {
		n.T.Errorf("a tenant's restore has %v", got)
	}
}

// checkRestoreIntoAnotherCluster restores a volume with two replicas into a cluster of one host.
func checkRestoreIntoAnotherCluster(n *testkit.Cluster, repo string) {
	small := testkit.Up(n.T, testkit.Dir(n.T), "--hosts", "1", "--meta-nodes", "1")
	if r := small.Cairn("backup", "restore", repo, "pay", "pay"); r.Status != 0 || !strings.Contains(r.Err, "had 2 replicas") {
		n.T.Fatalf("status %d, %s", r.Status, r.Err)
	}
	if got := settingsOf(small, "pay"); got["encryptedWith"] != "default" || got["tenant"] != "acme" || got["thick"] != true {
		n.T.Errorf("restored with %v", got)
	}
	if !bytes.Equal(small.Image("pay"), n.Image("pay")) {
		n.T.Error("the restored volume differs")
	}
}
