package backup_test

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/local"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// s3Gate is a proxy in front of an S3 server with the bucket "disks". It can slow down the transfer of
// data objects, and refuse requests.
type s3Gate struct {
	direct    *minio.Client
	slow      atomic.Bool
	transfers atomic.Int64           // bytes of packs
	entries   atomic.Int64           // writes of the entries of running backups
	refusal   atomic.Pointer[string] // the S3 error code for every write
}

// startS3Gate points the environment at a new s3Gate.
func startS3Gate(t *testing.T, objectLock bool) *s3Gate {
	s3, g := testenv.StartS3(t), &s3Gate{}
	target, err := url.Parse(s3.Endpoint)
	if err == nil {
		g.direct, err = minio.New(target.Host, &minio.Options{Creds: credentials.NewStaticV4(s3.AccessKey, s3.SecretKey, "")})
	}
	if err == nil {
		err = g.direct.MakeBucket(t.Context(), "disks", minio.MakeBucketOptions{ObjectLocking: objectLock})
	}
	if err != nil {
		t.Fatal(err)
	}
	proxy, turns := httputil.NewSingleHostReverseProxy(target), time.NewTicker(250*time.Millisecond)
	proxy.ErrorHandler = func(w http.ResponseWriter, _ *http.Request, _ error) { w.WriteHeader(http.StatusBadGateway) }
	gate := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if code := g.refusal.Load(); code != nil && r.Method == http.MethodPut {
			w.WriteHeader(http.StatusBadRequest)
			fmt.Fprintf(w, "<Error><Code>%s</Code></Error>", *code)
			return
		}
		if strings.Contains(r.URL.Path, "/data/") {
			from, to := int64(1), r.ContentLength
			_, _ = fmt.Sscanf(r.Header.Get("Range"), "bytes=%d-%d", &from, &to) // an upload has none
			g.transfers.Add(to + 1 - from)
			for ; from <= to && g.slow.Load(); from += 1 << 20 {
				<-turns.C
			}
		}
		proxy.ServeHTTP(w, r)
		if strings.Contains(r.URL.Path, "/running/") && r.Method == http.MethodPut {
			g.entries.Add(1)
		}
	}))
	t.Cleanup(func() { gate.Close(); turns.Stop() })
	for k, v := range map[string]string{"AWS_ENDPOINT_URL": gate.URL, "AWS_ACCESS_KEY_ID": s3.AccessKey, "AWS_SECRET_ACCESS_KEY": s3.SecretKey, "AWS_REGION": s3.Region} {
		t.Setenv(k, v)
	}
	return g
}

// importRandom creates a volume of random data, and returns the data.
func importRandom(n *testkit.Cluster, volume string, size int) []byte {
	data := make([]byte, size)
	_, _ = rand.NewChaCha8([32]byte{byte(size >> 20)}).Read(data) // never fails
	n.Must(os.WriteFile(n.Beside(volume), data, 0o600))
	n.OK("volume", "import", volume, n.Beside(volume))
	return data
}

// A backup and a restore lose their terminal, the leader and their host, and continue where they were.
func TestLongBackupTasksSurvive(t *testing.T) {
	testenv.Long(t)
	const pieces = 160
	g := startS3Gate(t, false)
	n := testkit.Up(t, testkit.Dir(t), "--processes")
	want := importRandom(n, "db", pieces<<20)
	n.OK("repo", "add", "s3", "s3://disks/one", "--hosts", "all", "--no-encrypt")
	l, err := local.Open(n.Dir)
	n.Must(err)
	s := command.NewSession(l.MetaAddrs(), nil, 0)
	defer func() { n.Must(s.Meta.Close()) }()

	// survive returns the MiB that the task transfers after the loss of its host.
	survive := func(id uint64, saved func() bool, args ...string) int64 {
		g.slow.Store(true)
		cmd := n.StartCommand(args...)
		at := n.AwaitTask(id, "copies", func(v admin.TaskView) bool { return v.DoneBytes > 0 })
		n.KillCommand(cmd)
		n.Must(fault.Processes{Dir: n.Dir}.Kill(n.Leader()))
		testkit.Until(t, "the task saves its progress", saved)
		n.Must(syscall.Kill(n.WorkerOf(at.Host), syscall.SIGSTOP))
		g.slow.Store(false)
		g.transfers.Store(0)
		n.LoseHost(id, at.Host)
		n.OK("task", "wait", fmt.Sprint(id))
		return g.transfers.Load() >> 20
	}
	if again := survive(1, func() bool { return g.entries.Load() >= 2 }, "backup", "create", "db", "s3"); again == 0 || again >= pieces {
		t.Errorf("after the loss of its host the backup has written %d of %d MiB", again, pieces)
	}
	if b := testkit.Decode[backupops.Backup](t, n.OK("backup", "show", "s3", "db", "-o", "json")); b.Read != pieces<<20 || len(snapshotsOf(n, "db")) != 1 {
		t.Errorf("the backup is %+v, and the snapshots are %v", b, snapshotsOf(n, "db"))
	}
	n.InSync("db")

	var cursor backupops.RestorePoint
	again := survive(2, func() bool {
		if row, err := admin.Tasks(s).Get(t.Context(), 2); err == nil && len(row.GetProgress().GetCursor()) > 0 {
			cursor = testkit.Decode[backupops.RestorePoint](t, string(row.Progress.Cursor))
		}
		return cursor.Offset > 0
	}, "backup", "restore", "s3", "db", "again")
	if most := pieces - int64(cursor.Offset>>20); again == 0 || again > most {
		t.Errorf("after a cursor at %d MiB the restore has fetched %d MiB, want at most %d", cursor.Offset>>20, again, most)
	}
	if n.InSync("again"); !bytes.Equal(n.Image("again"), want) || n.Volumes() != "[again db]" {
		t.Errorf("the restored volume differs, or the volumes are %s", n.Volumes())
	}
	checkCancelledTasksLeaveNothing(n, g)
}

func checkCancelledTasksLeaveNothing(n *testkit.Cluster, g *s3Gate) {
	importRandom(n, "log", 96<<20)
	g.slow.Store(true)
	for _, args := range [][]string{{"backup", "create", "log", "s3"}, {"backup", "restore", "s3", "db", "third"}} {
		id := detached(n, args...)
		n.AwaitTask(id, "copies", func(v admin.TaskView) bool { return v.DoneBytes > 0 })
		n.OK("task", "cancel", fmt.Sprint(id))
	}
	g.slow.Store(false)
	n.OK("backup", "rm", "s3", testkit.Decode[backupops.Backup](n.T, n.OK("backup", "show", "s3", "db", "-o", "json")).Name())
	n.OK("repo", "sweep", "s3")
	for o := range g.direct.ListObjects(n.T.Context(), "disks", minio.ListObjectsOptions{Prefix: "one/data/", Recursive: true}) {
		n.T.Fatalf("the repository still has %s, %v", o.Key, o.Err)
	}
	if left := append(snapshotsOf(n, "log"), snapshotsOf(n, "db")...); len(left) > 0 || n.Volumes() != "[again db log]" {
		n.T.Errorf("left are the snapshots %v and the volumes %s", left, n.Volumes())
	}
}

// Backups wait for a full bucket and for credentials. Then the cluster is lost and all objects are
// deleted, and a new, smaller cluster restores the volume with the recovery phrase alone.
func TestLongImmutableRepositoryAfterDisaster(t *testing.T) {
	testenv.Long(t)
	g := startS3Gate(t, true)
	n := testkit.Up(t, testkit.Dir(t), "--meta-nodes", "1")
	phrase := n.OK("repo", "add", "offsite", "s3://disks/one", "--hosts", "all", "--lock", "30d", "--passphrase-file", secretFile(n, "some long words"))
	n.OK("volume", "create", "db", "--size", "4G", "--encrypt")
	secret := os.Getenv("AWS_SECRET_ACCESS_KEY")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "wrong")
	n.Fails("credentials", "repo", "set", "offsite", "--credentials")
	t.Setenv("AWS_SECRET_ACCESS_KEY", secret)
	for code, says := range map[string]string{"QuotaExceeded": "is full", "ExpiredToken": "repo set offsite --credentials"} {
		n.WriteTo("db", 7)
		g.refusal.Store(&code)
		id := testkit.Decode[uint64](t, n.Cairn("backup", "create", "db", "offsite", "--detach").Out) // fails if the refusal precedes the snapshot
		awaitReason(n, id, says)
		g.refusal.Store(nil)
		n.OK("repo", "set", "offsite", "--credentials")
		n.OK("task", "wait", fmt.Sprint(id))
	}
	b := testkit.Decode[backupops.Backup](t, n.OK("backup", "show", "offsite", "db", "-o", "json"))
	n.Fails("until", "backup", "rm", "offsite", b.Name())
	n.OK("meta", "backup", n.Beside("meta"))
	if stored, err := os.ReadFile(n.Beside("meta")); err != nil || !bytes.Contains(stored, []byte("s3://disks/one")) || bytes.Contains(stored, []byte(secret)) {
		t.Errorf("the metadata backup lacks the repository, or shows its credentials: %v", err)
	}
	n.Interrupt()
	for o := range g.direct.ListObjects(t.Context(), "disks", minio.ListObjectsOptions{Recursive: true}) {
		n.Must(o.Err)
		n.Must(g.direct.RemoveObject(t.Context(), "disks", o.Key, minio.RemoveObjectOptions{})) // adds a delete marker
	}

	n = testkit.Up(t, testkit.Dir(t), "--meta-nodes", "1", "--hosts", "1", "--store-size", "1G")
	added := testkit.Decode[backupops.AddedRepository](t, n.OK("repo", "add", "old", "s3://disks/one", "--hosts", "all", "--passphrase-file", secretFile(n, phrase), "-o", "json"))
	if added.New || added.LockSeconds != 30*24*3600 {
		t.Errorf("registered as %+v", added)
	}
	if out := n.OK("backup", "ls", "old", "--as-of", "2001-01-01", "-o", "json"); out != "[]" {
		t.Errorf("before the first backup there were %s", out)
	}
	r := n.Cairn("backup", "restore", "old", "db", "db", "--as-of", time.Now().Add(time.Second).UTC().Format(time.RFC3339))
	if r.Status != testkit.ExitOK || !strings.Contains(r.Err, "holds only") || settingsOf(n, "db")["encryptedWith"] != "default" {
		t.Fatalf("the restore into a smaller cluster: %+v", r)
	}
	n.OK("volume", "export", "db", n.Beside("db"), "--no-encrypt")
	image, err := os.Open(n.Beside("db"))
	n.Must(err)
	got := make([]byte, 64<<10)
	_, err = image.ReadAt(got, 0)
	if n.Must(image.Close()); err != nil || !bytes.Equal(got, bytes.Repeat([]byte{7}, len(got))) {
		t.Errorf("the restored volume differs: %v", err)
	}
}
