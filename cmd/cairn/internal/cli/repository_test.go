package cli

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/local"
	"github.com/cairnstore/cairn/cmd/cairn/internal/health"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// beside returns a path next to the cluster's directory.
func (n *localCluster) beside(name string) string { return filepath.Join(filepath.Dir(n.dir), name) }

// secretFile returns a new file that holds a passphrase.
func (n *localCluster) secretFile(text string) string {
	file := filepath.Join(n.t.TempDir(), "secret")
	n.must(os.WriteFile(file, []byte(text), 0o600))
	return file
}

// backUp backs one volume up, and returns the backup.
func (n *localCluster) backUp(volume, repo string) admin.Backup {
	n.t.Helper()
	return decodeJSON[[]admin.Backup](n.t, n.ok("backup", "create", volume, repo, "-o", "json"))[0]
}

func (n *localCluster) snapshotsOf(volume string) []string {
	n.t.Helper()
	return decodeJSON[health.Volume](n.t, n.ok("volume", "show", volume, "-o", "json")).Snapshots
}

// detached starts a command's task, and returns its id.
func (n *localCluster) detached(args ...string) uint64 {
	n.t.Helper()
	return decodeJSON[uint64](n.t, n.ok(append(args, "--detach")...))
}

func (n *localCluster) awaitReason(id uint64, says string) {
	n.t.Helper()
	n.awaitTask(id, "waits because of "+says, func(v admin.TaskView) bool { return v.State == "waiting" && strings.Contains(v.Reason, says) })
}

func TestRegisteredRepository(t *testing.T) {
	t.Parallel()
	n := startUp(t, dir(t), "--meta-nodes", "1")
	nas, path := n.beside("nas"), n.beside("path")
	phrase := n.ok("repo", "add", "nas", nas, "--hosts", "host-1,host-2", "--passphrase-file", n.secretFile("some words"))
	n.refuses("is inside repository nas", "repo", "add", "inner", nas+"/inner", "--hosts", "all", "--no-encrypt")
	n.fails("is mounted", "repo", "add", "typo", n.beside("typo/nas"), "--hosts", "all", "--no-encrypt")
	n.fails("there is no repository in", "repo", "set", "nas", "--url", t.TempDir())
	n.ok("repo", "set", "nas", "--url", nas, "--passphrase-file", n.secretFile("some words"))
	n.ok("volume", "create", "db", "--size", "16M", "--encrypt")

	// Backups to two repositories take turns, and each builds on its own previous one.
	last := map[string]admin.Backup{}
	for i, repo := range []string{"nas", path, "nas", path} {
		n.writeTo("db", byte(i+1))
		b := n.backUp("db", repo)
		if b.Base != last[repo].ID || !bytes.Equal(n.backupImage(repo, b.Name()), n.image("db")) {
			t.Fatalf("backup %d is wrong, or not incremental: %+v", i, b)
		}
		last[repo] = b
	}
	if got := n.snapshotsOf("db"); fmt.Sprint(got) != fmt.Sprint([]string{last["nas"].Snapshot, last[path].Snapshot}) {
		t.Errorf("the snapshots are %v", got)
	}
	n.checkUnmountedShares(nas, path)

	n.refuses("at least 1M", "backup", "restore", "nas", "db", "again", "--bwlimit", "4K")
	n.ok("backup", "restore", "nas", "db", "again", "--bwlimit", "1G")
	if !bytes.Equal(n.image("again"), n.image("db")) || n.settings("again")["encryptedWith"] != "default" {
		t.Errorf("the restored volume differs: %v", n.settings("again"))
	}
	var all []admin.Backup
	n.askAPI("ci", "GET", "/repositories/nas/backups", &all)
	if len(all) != 3 {
		t.Fatalf("the API lists %+v", all)
	}
	n.ok("backup", "rm", "nas", all[0].Name(), all[2].Name())
	if got := n.snapshotsOf("db"); len(got) != 1 {
		t.Errorf("the snapshot of a deleted backup stays: %v", got)
	}
	if swept := decodeJSON[admin.Swept](t, n.ok("repo", "sweep", "nas", "-o", "json")); swept.Freed == 0 {
		t.Error("the sweep has freed nothing")
	}
	n.ok("repo", "sweep", "nas", "--abandon")
	n.ok("backup", "verify", "nas")
	n.checkSecretsStayWithListedHosts()
	n.checkRepositoriesOfTenants()

	n.ok("repo", "rm", "nas")
	n.ok("repo", "add", "back", nas, "--hosts", "host-3", "--passphrase-file", n.secretFile(phrase))
	n.ok("backup", "show", "back", all[1].Name())
}

// checkUnmountedShares checks that no backup starts a repository in a bare mount point.
func (n *localCluster) checkUnmountedShares(registered, path string) {
	for _, dir := range []string{registered, path} {
		n.must(os.Rename(dir, dir+".away"))
		n.must(os.Mkdir(dir, 0o700))
	}
	n.fails("is mounted", "backup", "create", "db", path)
	id := n.detached("backup", "create", "db", "nas")
	n.awaitReason(id, "mount")
	for _, dir := range []string{registered, path} {
		n.must(os.Remove(dir)) // fails unless it is still empty
		n.must(os.Rename(dir+".away", dir))
	}
	n.ok("task", "wait", fmt.Sprint(id))
}

// checkSecretsStayWithListedHosts asks for the secrets of repository nas with the key of host-3.
func (n *localCluster) checkSecretsStayWithListedHosts() {
	l, err := local.Open(n.dir)
	n.must(err)
	host := command.NewSession(l.MetaAddrs(), n.withKey(n.dir, "identity", "host-3"), command.GiveUp).Meta
	defer func() { n.must(host.Close()) }()
	ask := func(q *pb.RepositoryQuery, task *pb.TaskAttempt) ([]*pb.Repository, error) {
		q.Name = "nas"
		rep, err := host.Query(n.t.Context(), &pb.QueryRequest{Q: &pb.QueryRequest_Repositories{Repositories: q}, Task: task})
		return rep.GetRepositories(), err
	}
	if rows, err := ask(&pb.RepositoryQuery{}, nil); err != nil || rows[0].Secrets != nil {
		n.t.Errorf("a plain query: %v, %v", rows, err)
	}
	for _, q := range []*pb.RepositoryQuery{{ForHost: "host-3"}, {ForHost: "host-1"}, {WithSecrets: true, ForHost: "host-3"}, {WithSecrets: true, ForHost: "host-1"}} {
		if rows, err := ask(q, nil); status.Of(err) != status.Permission {
			n.t.Errorf("%v: %v, %v", q, rows, err)
		}
	}
	if rows, err := ask(&pb.RepositoryQuery{WithSecrets: true}, &pb.TaskAttempt{Id: 1, Attempt: 1}); err == nil {
		n.t.Errorf("a task that has ended gets %v", rows)
	}
}

func (n *localCluster) checkRepositoriesOfTenants() {
	n.ok("tenant", "create", "acme")
	n.ok("repo", "add", "own", n.beside("own"), "--hosts", "all", "--tenant", "acme", "--no-encrypt")
	n.fails("belongs to tenant acme", "backup", "create", "db", "own")
	asBob := func(args ...string) result {
		return run(n.t, "env", append([]string{"HOME=" + filepath.Dir(n.dir), "XDG_CONFIG_HOME=", bin(n.t)}, args...)...)
	}
	for _, line := range []string{"login " + n.ok("user", "add", "bob", "--tenant", "acme"), "volume create acme.v --size 16M", "backup create acme.v own",
		"backup verify own", "backup restore own acme.v acme.w"} {
		if r := asBob(strings.Fields(line)...); r.status != exitOK {
			n.t.Fatalf("%s: %+v", line, r)
		}
	}
	for _, line := range []string{"backup ls repo:nas", "backup create acme.v repo:nas", "backup restore repo:nas db acme.x", "repo set own --hosts h1", "repo rm own"} {
		if r := asBob(strings.Fields(line)...); r.status == exitOK {
			n.t.Errorf("a tenant's user may run %s: %+v", line, r)
		}
	}
	for _, line := range []string{"repo add more " + n.beside("more") + " --hosts all --no-encrypt", "repo set own --lock 30d"} {
		if r := asBob(strings.Fields(line)...); r.status == exitOK || !strings.Contains(fmt.Sprint(r), "only an administrator") {
			n.t.Errorf("%s: %+v", line, r)
		}
	}
	if r := asBob("repo", "ls"); strings.Contains(r.out, "nas") || strings.Contains(r.out, "host-1") || !strings.Contains(r.out, "own") {
		n.t.Errorf("a tenant's user sees:\n%s", r.out)
	}
}
