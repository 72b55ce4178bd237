package backup_test

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/userops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/local"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// secretFile returns a new file that holds a passphrase.
func secretFile(n *testkit.Cluster, text string) string {
	file := filepath.Join(n.T.TempDir(), "secret")
	n.Must(os.WriteFile(file, []byte(text), 0o600))
	return file
}

// backUp backs one volume up, and returns the backup.
func backUp(n *testkit.Cluster, volume, repo string) backupops.Backup {
	n.T.Helper()
	return testkit.Decode[[]backupops.Backup](n.T, n.OK("backup", "create", volume, repo, "--no-encrypt", "-o", "json"))[0]
}

func snapshotsOf(n *testkit.Cluster, volume string) []string {
	n.T.Helper()
	return testkit.Decode[health.Volume](n.T, n.OK("volume", "show", volume, "-o", "json")).Snapshots
}

// detached starts a command's task, and returns its id.
func detached(n *testkit.Cluster, args ...string) uint64 {
	n.T.Helper()
	return testkit.Decode[uint64](n.T, n.OK(append(args, "--detach")...))
}

func awaitReason(n *testkit.Cluster, id uint64, says string) {
	n.T.Helper()
	n.AwaitTask(id, "waits because of "+says, func(v admin.TaskView) bool { return v.State == "waiting" && strings.Contains(v.Reason, says) })
}

func TestRegisteredRepository(t *testing.T) {
	t.Parallel()
	n := testkit.Up(t, testkit.Dir(t), "--meta-nodes", "1")
	nas, path := n.Beside("nas"), n.Beside("path")
	phrase := n.OK("repo", "add", "nas", nas, "--hosts", "host-1,host-2", "--passphrase-file", secretFile(n, "some long words"))
	n.Refuses("is inside repository nas", "repo", "add", "inner", nas+"/inner", "--hosts", "all", "--no-encrypt")
	n.Fails("is mounted", "repo", "add", "typo", n.Beside("typo/nas"), "--hosts", "all", "--no-encrypt")
	n.Fails("there is no repository in", "repo", "set", "nas", "--url", t.TempDir())
	n.OK("repo", "set", "nas", "--url", nas, "--passphrase-file", secretFile(n, "some long words"))
	n.OK("volume", "create", "db", "--size", "16M", "--encrypt")

	// Backups to two repositories take turns, and each builds on its own previous one.
	last := map[string]backupops.Backup{}
	for i, repo := range []string{"nas", path, "nas", path} {
		n.WriteTo("db", byte(i+1))
		b := backUp(n, "db", repo)
		if b.Base != last[repo].ID || !bytes.Equal(backupImage(n, repo, b.Name()), n.Image("db")) {
			t.Fatalf("backup %d is wrong, or not incremental: %+v", i, b)
		}
		last[repo] = b
	}
	if got := snapshotsOf(n, "db"); fmt.Sprint(got) != fmt.Sprint([]string{last["nas"].Snapshot, last[path].Snapshot}) {
		t.Errorf("the snapshots are %v", got)
	}
	checkUnmountedShares(n, nas, path)

	n.Refuses("at least 1M", "backup", "restore", "nas", "db", "again", "--bwlimit", "4K")
	n.OK("backup", "restore", "nas", "db", "again", "--bwlimit", "1G")
	if !bytes.Equal(n.Image("again"), n.Image("db")) || settingsOf(n, "again")["encryptedWith"] != "default" {
		t.Errorf("the restored volume differs: %v", settingsOf(n, "again"))
	}
	var all []backupops.Backup
	n.AskAPI("ci", "GET", "/repositories/nas/backups", &all)
	if len(all) != 3 {
		t.Fatalf("the API lists %+v", all)
	}
	n.OK("backup", "rm", "nas", all[0].Name(), all[2].Name())
	if got := snapshotsOf(n, "db"); len(got) != 1 {
		t.Errorf("the snapshot of a deleted backup stays: %v", got)
	}
	if swept := testkit.Decode[backupops.Swept](t, n.OK("repo", "sweep", "nas", "-o", "json")); swept.Freed == 0 {
		t.Error("the sweep has freed nothing")
	}
	n.OK("repo", "sweep", "nas", "--abandon")
	n.OK("backup", "verify", "nas")
	checkSecretsStayWithListedHosts(n)
	checkRepositoriesOfTenants(n)

	n.OK("repo", "rm", "nas", "--forget-key")
	n.OK("repo", "add", "back", nas, "--hosts", "host-3", "--passphrase-file", secretFile(n, phrase))
	n.OK("backup", "show", "back", all[1].Name())
}

// checkUnmountedShares checks that no backup silently starts a repository in a bare mount point.
func checkUnmountedShares(n *testkit.Cluster, registered, path string) {
	for _, dir := range []string{registered, path} {
		n.Must(os.Rename(dir, dir+".away"))
		n.Must(os.Mkdir(dir, 0o700))
	}
	n.Fails("is mounted", "backup", "create", "db", path)
	r := n.Cairn("backup", "create", "db", "nas", "--detach")
	if r.Status == testkit.ExitOK || !strings.Contains(r.Err, "has not taken its snapshot") {
		n.T.Errorf("a detached backup that cannot begin: %+v", r)
	}
	id := testkit.Decode[uint64](n.T, r.Out)
	awaitReason(n, id, "mount")
	for _, dir := range []string{registered, path} {
		n.Must(os.Remove(dir)) // fails unless it is still empty
		n.Must(os.Rename(dir+".away", dir))
	}
	n.OK("task", "wait", fmt.Sprint(id))
}

// checkSecretsStayWithListedHosts asks for the secrets of repository nas with the key of host-3.
func checkSecretsStayWithListedHosts(n *testkit.Cluster) {
	l, err := local.Open(n.Dir)
	n.Must(err)
	host := command.NewSession(l.MetaAddrs(), &userops.Login{Keys: n.WithKey(n.Dir, "identity", "host-3")}, command.GiveUp).Meta
	defer func() { n.Must(host.Close()) }()
	ask := func(q *pb.RepositoryQuery, task *pb.TaskAttempt) ([]*pb.Repository, error) {
		q.Name = "nas"
		rep, err := host.Query(n.T.Context(), &pb.QueryRequest{Q: &pb.QueryRequest_Repositories{Repositories: q}, Task: task})
		return rep.GetRepositories(), err
	}
	if rows, err := ask(&pb.RepositoryQuery{}, nil); err != nil || rows[0].Secrets != nil {
		n.T.Errorf("a plain query: %v, %v", rows, err)
	}
	for _, q := range []*pb.RepositoryQuery{{ForHost: "host-3"}, {ForHost: "host-1"}, {WithSecrets: true, ForHost: "host-3"}, {WithSecrets: true, ForHost: "host-1"}} {
		if rows, err := ask(q, nil); status.Of(err) != status.Permission {
			n.T.Errorf("%v: %v, %v", q, rows, err)
		}
	}
	if rows, err := ask(&pb.RepositoryQuery{WithSecrets: true}, &pb.TaskAttempt{Id: 1, Attempt: 1}); err == nil {
		n.T.Errorf("a task that has ended gets %v", rows)
	}
}

func checkRepositoriesOfTenants(n *testkit.Cluster) {
	n.OK("tenant", "create", "acme")
	n.OK("repo", "add", "own", n.Beside("own"), "--hosts", "all", "--tenant", "acme", "--no-encrypt")
	n.Fails("belongs to tenant acme", "backup", "create", "db", "own", "--no-encrypt")
	asBob := func(args ...string) testkit.Result {
		return testkit.Run(n.T, "env", append([]string{"HOME=" + n.Beside(""), "XDG_CONFIG_HOME=", testkit.Binary(n.T)}, args...)...)
	}
	for _, line := range []string{"login " + n.OK("user", "add", "bob", "--tenant", "acme"), "volume create acme.v --size 16M", "backup create acme.v own",
		"backup verify own", "backup restore own acme.v acme.w"} {
		if r := asBob(strings.Fields(line)...); r.Status != testkit.ExitOK {
			n.T.Fatalf("%s: %+v", line, r)
		}
	}
	for _, line := range []string{"backup ls repo:nas", "backup create acme.v repo:nas", "backup restore repo:nas db acme.x", "repo set own --hosts h1", "repo rm own"} {
		if r := asBob(strings.Fields(line)...); r.Status == testkit.ExitOK {
			n.T.Errorf("a tenant's user may run %s: %+v", line, r)
		}
	}
	for _, line := range []string{"repo add more " + n.Beside("more") + " --hosts all --no-encrypt", "repo set own --lock 30d"} {
		if r := asBob(strings.Fields(line)...); r.Status == testkit.ExitOK || !strings.Contains(fmt.Sprint(r), "only an administrator") {
			n.T.Errorf("%s: %+v", line, r)
		}
	}
	if r := asBob("repo", "ls"); strings.Contains(r.Out, "nas") || strings.Contains(r.Out, "host-1") || !strings.Contains(r.Out, "own") {
		n.T.Errorf("a tenant's user sees:\n%s", r.Out)
	}
}
