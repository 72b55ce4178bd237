package backup_test

import (
	"bytes"
	"crypto/rand"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/minio/minio-go/v7"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// withNAS starts a cluster with the volume db, which has random data, and the repository nas.
func withNAS(t *testing.T) *testkit.Cluster {
	t.Parallel()
	n := testkit.Up(t, testkit.Dir(t), "--hosts", "1", "--meta-nodes", "1")
	importRandom(n, "db", 4<<20)
	n.OK("repo", "add", "nas", n.Beside("repo"), "--hosts", "all", "--no-encrypt")
	return n
}

// protectPaused makes two or three backups under policy p, which then does nothing by itself.
func protectPaused(n *testkit.Cluster, selector ...string) {
	n.OK(append([]string{"protect", "set", "p", "--every", "300d", "--to", "nas", "--keep-backups", "last=2"}, selector...)...)
	n.OK("protect", "pause", "p")
	n.OK("protect", "run", "p")
	n.OK("protect", "run", "p")
}

// eachLargeObject calls f for the objects in nas that hold the data of volumes.
func eachLargeObject(n *testkit.Cluster, f func(path string) error) {
	paths, err := filepath.Glob(n.Beside("repo/data/*/*"))
	n.Must(err)
	for _, path := range paths {
		if st, err := os.Stat(path); err != nil || st.Size() > 500<<10 {
			n.Must(f(path))
		}
	}
}

// toggleBit damages a file, and repairs it when it is called again.
func toggleBit(path string) error {
	data, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	data[500] ^= 1
	return os.WriteFile(path, data, 0o600)
}

func subjectOfP(n *testkit.Cluster) health.Subject {
	return testkit.Decode[health.Policy](n.T, n.OK("protect", "show", "p", "-o", "json")).Subjects[0]
}

// agreedStates returns a letter for each backup of policy p, g if it is good and d if it is damaged.
// `protect show` must agree with the list of the repository.
func agreedStates(n *testkit.Cluster, list ...string) (states string) {
	n.T.Helper()
	letter, listed := map[bool]string{false: "g", true: "d"}, ""
	for _, point := range subjectOfP(n).Points {
		if point.Kind == "backup" {
			states += letter[point.State == "bad"]
		}
	}
	for _, b := range testkit.Decode[[]struct{ State string }](n.T, n.OK(append(list, "ls", "nas", "-o", "json")...)) {
		listed += letter[b.State == "damaged"]
	}
	if listed != states || states == "" {
		n.T.Fatalf("the repository has the backups %q, and the policy %q", listed, states)
	}
	return states
}

func checkNewestRestores(n *testkit.Cluster) {
	n.T.Helper()
	if !bytes.Equal(backupImage(n, "nas", "db"), n.Image("db")) {
		n.T.Error("the newest backup differs from the volume")
	}
}

func TestPolicyFollowsAVerification(t *testing.T) {
	n := withNAS(t)
	protectPaused(n, "--volume", "db")
	for _, damaged := range []bool{true, false, true} {
		eachLargeObject(n, toggleBit)
		r := n.Cairn("backup", "verify", "nas")
		states, status := agreedStates(n, "backup"), n.Cairn("status").Out
		if (r.Status != testkit.ExitOK) != damaged || strings.Contains(states, "g") == damaged || strings.Contains(status, "wrong backup of volume db") != damaged {
			t.Fatalf("damaged: %v; the backups are %s after %+v\n%s", damaged, states, r, status)
		}
	}
	n.AwaitFinding("backup-bad").Run("protect run")
	n.AwaitRecovery()
	checkNewestRestores(n)
	if states := agreedStates(n, "backup"); !strings.HasSuffix(states, "ddg") {
		t.Errorf("after the repair the backups are %s", states)
	}
	n.OK("protect", "resume", "p")
	n.OK("protect", "run", "p")
	if states, status := agreedStates(n, "backup"), n.Cairn("status").Out; states != "gg" || strings.Contains(status, "damaged") {
		t.Errorf("after their expiry the backups are %s\n%s", states, status)
	}
}

func TestLongWhateverMeetsDamageReportsIt(t *testing.T) {
	testenv.Long(t)
	for name, meet := range map[string]func(n *testkit.Cluster){
		"sweep":   func(n *testkit.Cluster) { n.Cairn("repo", "sweep", "nas") },
		"restore": func(n *testkit.Cluster) { n.Cairn("backup", "restore", "nas", "db", "back") },
		"export":  func(n *testkit.Cluster) { n.Cairn("backup", "export", "nas", "db", n.Beside("image")) },
		"drill":   func(n *testkit.Cluster) { n.Cairn("protect", "drill", "p") },
		"path": func(n *testkit.Cluster) {
			n.Cairn("backup", "verify", n.Beside("repo"))
			n.OK("protect", "run", "p")
		},
	} {
		t.Run(name, func(t *testing.T) {
			n := withNAS(t)
			n.OK("vm", "create", "web", "--volume", "db", "--memory", "64M")
			protectPaused(n, "--vm", "web")
			eachLargeObject(n, os.Remove)
			if meet(n); !strings.HasPrefix(agreedStates(n, "vm", "backup"), "dd") {
				t.Fatal("the backups are still good")
			}
			n.OK("protect", "run", "p")
			checkNewestRestores(n)
			n.AwaitRecovery("drill-failed")
		})
	}
}

func TestLongScheduledVerificationLeadsToARepair(t *testing.T) {
	testenv.Long(t)
	n := withNAS(t)
	protectPaused(n, "--volume", "db")
	eachLargeObject(n, toggleBit)
	before := subjectOfP(n).Runs
	n.OK("protect", "set", "p", "--verify", "300d")
	n.OK("protect", "resume", "p")
	testkit.Until(t, "a verification and a new backup", func() bool {
		s := subjectOfP(n)
		return s.LastVerification != nil && s.Runs > before && s.Task == 0 && s.State == "ok"
	})
	checkNewestRestores(n)
}

func TestStatusReportsDamageWithoutAPolicy(t *testing.T) {
	n := withNAS(t)
	backUp(n, "db", "nas")
	eachLargeObject(n, toggleBit)
	n.OK("volume", "create", "intact", "--size", "4M")
	backUp(n, "intact", "nas")
	n.Fails("1 range in 1 backup cannot be restored", "backup", "verify", "nas")
	advice := n.AwaitFinding("backup-damaged", "--salvage")
	advice.Run("backup create")
	n.AwaitRecovery()
	checkNewestRestores(n)
	n.AwaitStatus(0, "1 damaged backup of volume db")
	if advice.Run("backup rm"); strings.Contains(n.Cairn("status").Out, "damaged") {
		t.Error("status reports a deleted backup")
	}
}

func TestAdministratorDeletesOlderRecoveryPoints(t *testing.T) {
	n := withNAS(t)
	protectPaused(n, "--volume", "db")
	all := testkit.Decode[[]backupops.Backup](t, n.OK("backup", "ls", "nas", "-o", "json"))
	n.Refuses("with --force", "backup", "rm", "nas", all[0].Name())
	n.Refuses("the newest good one stays", "backup", "rm", "nas", all[0].Name(), all[len(all)-1].Name(), "--force")
	n.OK("backup", "rm", "nas", all[0].Name(), "--force")
	if states := agreedStates(n, "backup"); states != strings.Repeat("g", len(all)-1) {
		t.Errorf("of %d backups, %s are left", len(all), states)
	}

	// A backup that is deleted behind the cluster's back is no longer shown as good after a verification.
	n.OK("backup", "rm", n.Beside("repo"), all[len(all)-1].Name())
	n.Fails("nas lacks "+all[len(all)-1].Name(), "backup", "verify", "nas")
	if s := subjectOfP(n); !strings.Contains(s.Damage, "is missing") || !slices.ContainsFunc(s.Points, func(x health.RecoveryPoint) bool { return x.State == "bad" }) {
		t.Errorf("%+v", s)
	}
}

// The bucket has room for four backups, and the policy keeps two.
func TestLongFullRepositoryRecovers(t *testing.T) {
	testenv.Long(t)
	const size, quota = 4 << 20, 18 << 20
	g := startS3Gate(t, false)
	target, err := url.Parse(os.Getenv("AWS_ENDPOINT_URL"))
	if err != nil {
		t.Fatal(err)
	}
	limited := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		used := r.ContentLength
		if r.Method == http.MethodPut {
			for o := range g.direct.ListObjects(r.Context(), "disks", minio.ListObjectsOptions{Recursive: true}) {
				used += o.Size
			}
		}
		if used > quota {
			_, _ = io.Copy(io.Discard, r.Body) // so that the client gets to read the answer
			w.WriteHeader(http.StatusBadRequest)
			fmt.Fprint(w, "<Error><Code>QuotaExceeded</Code></Error>")
			return
		}
		httputil.NewSingleHostReverseProxy(target).ServeHTTP(w, r)
	}))
	t.Cleanup(limited.Close)
	t.Setenv("AWS_ENDPOINT_URL", limited.URL)
	n := testkit.Up(t, testkit.Dir(t), "--hosts", "1", "--meta-nodes", "1")
	data := importRandom(n, "db", size)
	n.OK("repo", "add", "nas", "s3://disks/c", "--hosts", "all", "--no-encrypt")
	n.OK("protect", "set", "p", "--volume", "db", "--every", "300d", "--to", "nas", "--keep-backups", "last=2")
	for range 8 {
		rand.Read(data)
		n.Must(os.WriteFile(n.Beside("db"), data, 0o600))
		testkit.Tool(t, "nbdcopy", "--flush", n.Beside("db"), n.OK("volume", "attach", "db"))
		n.OK("protect", "run", "p")
	}
	checkNewestRestores(n)
	if tasks := n.OK("task", "ls", "--all"); strings.Count(tasks, "sweep repository") < 2 {
		t.Errorf("the repository was not full twice:\n%s", tasks)
	}
}

func TestVerificationReportsAnUnreachableRepository(t *testing.T) {
	n := withNAS(t)
	n.OK("backup", "create", "db", "nas")
	n.Must(os.Rename(n.Beside("repo"), n.Beside("away")))
	n.Fails("is mounted", "backup", "verify", "nas")
	advice := n.AwaitFinding("repository-unreachable")
	if listed := n.OK("repo", "ls"); !strings.Contains(listed, "unreachable") {
		t.Error(listed)
	}
	n.Must(os.Rename(n.Beside("away"), n.Beside("repo")))
	advice.Run("backup verify")
	n.AwaitRecovery()
}

func TestSweepSparesARepositoryThatLacksItsIndexes(t *testing.T) {
	n := withNAS(t)
	protectPaused(n, "--volume", "db")
	n.Must(os.Rename(n.Beside("repo/volumes/db"), n.Beside("away")))
	n.Fails("no data was deleted", "repo", "sweep", "nas")
	if s := subjectOfP(n); !strings.Contains(s.Damage, "is missing") {
		t.Errorf("%+v", s)
	}
	n.Fails("is mounted and complete", "backup", "verify", "nas")
	n.Fails("no data was deleted", "repo", "sweep", "nas")
	n.Must(os.Rename(n.Beside("away"), n.Beside("repo/volumes/db")))
	n.OK("backup", "verify", "nas")
}

func TestLongVerificationNoticesLostIndexes(t *testing.T) {
	testenv.Long(t)
	n := withNAS(t)
	protectPaused(n, "--volume", "db")
	all := testkit.Decode[[]backupops.Backup](t, n.OK("backup", "ls", "nas", "-o", "json"))
	dir, away, newest := n.Beside("repo/volumes/db"), n.Beside("away"), all[len(all)-1]
	index := filepath.Join(dir, newest.ID)
	for _, c := range []struct {
		path, args, want string
		emptied          bool
	}{
		{dir, "nas db", "a missing one", false},
		{index, "nas " + newest.Name(), newest.ID, true},
		{dir, "nas", "a missing one", false},
		{index, "nas db", newest.Name(), false},
	} {
		if n.Must(os.Rename(c.path, away)); c.emptied {
			n.Must(os.WriteFile(c.path, nil, 0o600))
		}
		if r := n.Cairn(strings.Fields("backup verify " + c.args)...); r.Status == 0 || !strings.Contains(r.Err, c.want) {
			t.Errorf("%+v: status %d: %s", c, r.Status, r.Err)
		}
		if s := subjectOfP(n); s.Damage == "" || s.Backup != nil && s.Backup.Name == newest.ID {
			t.Errorf("%+v: the backup is still shown as good", c)
		}
		n.Must(os.Rename(away, c.path))
		n.OK("backup", "verify", "nas")
		if states := agreedStates(n, "backup"); strings.Contains(states, "d") {
			t.Errorf("%+v: after its return the backups are %s", c, states)
		}
	}

	// Only the cluster knows of a backup that has left no trace.
	receipts, err := filepath.Glob(n.Beside("repo/receipts/db/" + newest.ID + "@*"))
	n.Must(err)
	n.Must(os.Rename(index, away))
	n.Must(os.Rename(receipts[0], away+"-too"))
	n.Fails("belongs to a backup whose index is missing", "backup", "restore", "nas", "db", "latest")
	pack, _, _ := strings.Cut(strings.TrimPrefix(n.Cairn("backup", "restore", "nas", "db", "latest").Err, "cairn: "), " ")
	n.Must(os.Remove(pack))
	n.Fails("nas lacks "+newest.Name(), "backup", "restore", "nas", "db", "latest")
	n.Fails("nas lacks "+newest.Name(), "backup", "verify", "nas")

	// An administrator gives up a backup that is gone.
	n.Must(os.Rename(away+"-too", receipts[0]))
	n.OK("backup", "rm", "nas", newest.Name())
	n.OK("backup", "verify", "nas")
	n.OK("repo", "sweep", "nas")
	checkNewestRestores(n)
}

func TestForceKeepsTheLastGoodBackup(t *testing.T) {
	n := withNAS(t)
	protectPaused(n, "--volume", "db")
	all := testkit.Decode[[]backupops.Backup](t, n.OK("backup", "ls", "nas", "-o", "json"))
	n.Must(os.Truncate(n.Beside("repo/volumes/db/"+all[len(all)-1].ID), 0))
	n.Refuses("no good backup would be left", "backup", "rm", "nas", all[len(all)-2].Name(), "--force")
}

// While such a backup exists, no sweep frees any space.
func TestLongBackupWithAnEmptyIndexExpires(t *testing.T) {
	testenv.Long(t)
	for name, dir := range map[string]string{"volume": "db", "disk": "db", "manifest": "vm=web"} {
		t.Run(name, func(t *testing.T) {
			n := withNAS(t)
			if name == "volume" {
				protectPaused(n, "--volume", "db")
			} else {
				n.OK("vm", "create", "web", "--volume", "db")
				protectPaused(n, "--vm", "web")
			}
			index := n.Beside("repo/volumes/" + dir + "/" + subjectOfP(n).Backup.Name)
			n.Must(os.Truncate(index, 0))
			n.OK("protect", "resume", "p")
			n.OK("protect", "run", "p")
			n.OK("protect", "run", "p")
			if states := agreedStates(n, "backup"); states != "gg" {
				t.Errorf("the backups are %s", states)
			}
			n.OK("repo", "sweep", "nas")
			checkNewestRestores(n)
		})
	}
}
