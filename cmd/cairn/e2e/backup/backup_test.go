package backup_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// s3Server starts an S3 server with one bucket, points the environment at it, and returns the
// directory that holds its objects.
func s3Server(t *testing.T) (objects string) {
	t.Helper()
	server := os.Getenv("CAIRN_VERSITYGW")
	if server == "" {
		testenv.Missing(t, "an S3 server (CAIRN_VERSITYGW)")
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	addr := l.Addr().String()
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
	objects = t.TempDir()
	cmd := exec.Command(server, "--port", addr, "--access", "test", "--secret", "secretsecret", "--quiet", "posix", objects)
	var said bytes.Buffer
	cmd.Stdout, cmd.Stderr = &said, &said
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := cmd.Process.Kill(); err != nil {
			t.Error(err)
		}
		_ = cmd.Wait() // it was killed
		if t.Failed() {
			t.Logf("the S3 server said: %s", said.String())
		}
	})
	for k, v := range map[string]string{"AWS_ENDPOINT_URL": "http://" + addr, "AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "secretsecret", "AWS_REGION": "us-east-1"} {
		t.Setenv(k, v)
	}
	c, err := minio.New(addr, &minio.Options{Creds: credentials.NewStaticV4("test", "secretsecret", "")})
	if err != nil {
		t.Fatal(err)
	}
	testkit.Until(t, "the S3 server takes a bucket", func() bool {
		return c.MakeBucket(context.Background(), "disks", minio.MakeBucketOptions{}) == nil
	})
	return objects
}

// dataObjects returns the files of a repository's content-addressed objects.
func dataObjects(t *testing.T, root string) (files []string) {
	t.Helper()
	err := filepath.WalkDir(root, func(p string, e fs.DirEntry, err error) error {
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		if err == nil && !e.IsDir() && filepath.Base(filepath.Dir(filepath.Dir(p))) == "data" {
			files = append(files, p)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return files
}

// A volume in use is backed up to a directory and to S3. The second backup is incremental and reads
// only the changes. Both can be restored, corruption is reported and never restored, and deleting a
// backup keeps the objects that newer ones need.
func TestLongBackupAndRestore(t *testing.T) {
	testenv.Long(t)
	stored := s3Server(t)
	n := testkit.Up(t, testkit.Dir(t))
	for _, c := range []struct{ repo, files string }{{n.Beside("repo"), n.Beside("repo")}, {"s3://disks/cluster/1", stored}} {
		n.OK("volume", "create", "v", "--size", "200M")
		uri := n.OK("volume", "attach", "v")
		write := func(cmd string) {
			t.Helper()
			testkit.Tool(t, "qemu-io", "-f", "raw", uri, "-c", cmd, "-c", "flush")
		}
		write("write -P 1 3M 20M")
		write("write -P 2 190M 10M")
		first, one := n.Image("v"), n.OK("volume", "backup", "v", c.repo)
		older := dataObjects(t, c.files)
		write("write -P 3 5000k 8k")
		write("write -z -u 191M 2M")
		n.OK("volume", "resize", "v", "--size", "300M")
		write("write -P 4 299M 1M")
		second, two := n.Image("v"), n.OK("volume", "backup", "v", c.repo)
		w := testkit.Decode[backupops.Backup](t, n.OK("volume", "backup", "show", c.repo, "v", "-o", "json"))
		if w.Volume+"@"+w.ID != two || w.Base == "" || w.Read > 8<<20 || w.Written > 3<<20 {
			t.Fatalf("the second backup %s is %+v", two, w)
		}
		if v := testkit.Decode[health.Volume](t, n.OK("volume", "show", "v", "-o", "json")); len(v.Snapshots) != 1 {
			t.Fatalf("snapshots after two backups: %v", v.Snapshots)
		}
		restored := func(backup string, want []byte) {
			t.Helper()
			n.OK("volume", "restore", c.repo, backup, "r")
			if !bytes.Equal(n.Image("r"), want) {
				t.Fatalf("%s restored shows something else", backup)
			}
			n.OK("volume", "rm", "r", "--now")
		}
		restored(one, first)
		restored("v", second)
		n.OK("volume", "backup", "verify", c.repo)
		before := len(dataObjects(t, c.files))
		n.OK("volume", "backup", "rm", c.repo, one)
		if after := len(dataObjects(t, c.files)); after != before { // the first pack is still needed
			t.Fatalf("%d objects, before the removal %d", after, before)
		}
		restored(two, second)
		checkCorruptObject(n, c.repo, slices.DeleteFunc(dataObjects(t, c.files), func(f string) bool { return slices.Contains(older, f) })[0])
		n.OK("volume", "detach", "v")
		n.OK("volume", "snapshot", "rm", "v@"+w.Snapshot)
		n.OK("volume", "rm", "v", "--now")
	}
	n.Fails("no bucket nowhere", "volume", "backup", "ls", "s3://nowhere")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "wrong")
	n.Fails("rejected the credentials", "volume", "backup", "ls", "s3://disks/cluster/1")
}

// checkCorruptObject corrupts a repository object in several ways, checks that restore and verify
// report it each time, and then repairs it.
func checkCorruptObject(n *testkit.Cluster, repo, file string) {
	n.T.Helper()
	good, err := os.ReadFile(file)
	if err != nil {
		n.T.Fatal(err)
	}
	flipped := bytes.Clone(good)
	flipped[len(good)/2] ^= 1
	put := func(b []byte) {
		n.T.Helper()
		if err := os.WriteFile(file, b, 0o600); err != nil {
			n.T.Fatal(err)
		}
	}
	object := filepath.Base(file)
	for _, bad := range [][]byte{flipped, good[:len(good)/2], {}, append(bytes.Clone(good), "garbage"...)} {
		if len(bad) > len(good) && strings.Contains(object, "-") { // nothing reads beyond the end of a pack
			continue
		}
		put(bad)
		if r := n.Cairn("volume", "restore", repo, "v", "r"); r.Status != testkit.ExitFailed || !strings.Contains(r.Err, object) || strings.Contains(r.Err, "\n") {
			n.T.Fatalf("restore of a bad object: status %d, %s", r.Status, r.Err)
		}
		n.Fails("no volume", "volume", "show", "r")
		n.Fails("no volume", "volume", "show", "r.part")
		if r := n.Cairn("volume", "backup", "verify", repo); r.Status != testkit.ExitFailed || !strings.Contains(r.Out, object) {
			n.T.Fatalf("verify of a bad object: status %d, %s, %s", r.Status, r.Out, r.Err)
		}
	}
	put(good)
	n.OK("volume", "backup", "verify", repo)
}

// A backup that is killed is resumed by the next one, which then backs up the changes since. A
// restore is resumed too. Only one backup of a volume runs at a time.
func TestLongBackupAndRestoreResumeAfterKill(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	n := testkit.Up(t, testkit.Dir(t), "--hosts", "1")
	base := n.Beside("")
	img, repo := make([]byte, 192<<20), filepath.Join(base, "repo")
	if _, err := rand.NewChaCha8([32]byte{9}).Read(img); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(base, "img"), img, 0o600); err != nil {
		t.Fatal(err)
	}
	n.OK("volume", "import", "v", filepath.Join(base, "img"))
	cmd := n.StartCommand("volume", "backup", "v", repo, "--bwlimit", "8M")
	testkit.Until(t, "the backup has saved its progress", func() bool {
		r := n.Cairn("backup", "ls", repo, "-o", "json")
		return r.Status == 0 && slices.ContainsFunc(testkit.Decode[[]backupops.Backup](t, r.Out), func(b backupops.Backup) bool { return b.Written > 0 })
	})
	if err := cmd.Process.Signal(syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	n.Fails("volume v is being backed up in "+repo+" by "+command.Who()+", process "+fmt.Sprint(cmd.Process.Pid), "volume", "backup", "v", repo)
	n.Fails("volume v is being backed up", "volume", "backup", "rm", repo)
	n.KillCommand(cmd)
	cut := testkit.Decode[[]backupops.Backup](t, n.OK("volume", "backup", "ls", repo, "-o", "json"))
	if len(cut) != 1 || cut[0].Complete {
		t.Fatalf("after the kill: %+v", cut)
	}
	n.OK("volume", "backup", "rm", repo)
	early := dataObjects(t, repo)
	testkit.Tool(t, "qemu-io", "-f", "raw", n.OK("volume", "attach", "v"), "-c", "write -P 1 0 1M", "-c", "flush")
	copy(img, bytes.Repeat([]byte{1}, 1<<20))
	name := n.OK("volume", "backup", "v", repo)
	n.OK("volume", "backup", "rm", repo)
	if !slices.ContainsFunc(dataObjects(t, repo), func(f string) bool { return slices.Contains(early, f) }) {
		t.Fatal("everything was written again")
	}
	w := testkit.Decode[backupops.Backup](t, n.OK("volume", "backup", "show", repo, "v", "-o", "json"))
	if name != "v@"+w.ID || w.Base != cut[0].ID || w.Read != 1<<20 {
		t.Fatalf("the command printed %s, and the backup after the resumed one is %+v", name, w)
	}
	for _, what := range []string{".tmp", "locks"} {
		left, err := os.ReadDir(filepath.Join(repo, what))
		if err != nil || len(left) > 0 {
			t.Fatalf("%s after a backup: %v, %v", what, left, err)
		}
	}
	cmd = n.StartCommand("volume", "restore", repo, "v", "r")
	testkit.Until(t, "some of it is restored", func() bool {
		r := n.Cairn("volume", "show", "r.part", "-o", "json")
		return r.Status == 0 && testkit.Decode[health.Volume](t, r.Out).Allocated > 0
	})
	n.KillCommand(cmd)
	n.Fails("no volume", "volume", "show", "r")
	n.Fails("volume r.part is being filled from another source", "volume", "import", "r", filepath.Join(base, "img"))
	if r := n.Cairn("volume", "restore", repo, "v", "r"); r.Status != 0 || !strings.Contains(r.Err, "resuming with volume r.part") {
		t.Fatalf("the restore is not gone on with: %d, %s", r.Status, r.Err)
	}
	if !bytes.Equal(n.Image("r"), img) {
		t.Fatal("what was restored is not what was backed up")
	}
	if v := testkit.Decode[health.Volume](t, n.OK("volume", "show", "r", "-o", "json")); v.Tags["restored-from"] != "v@"+w.ID || v.Holder != "" {
		t.Fatalf("the restored volume is %+v", v)
	}
	n.Fails("no volume", "volume", "show", "r.part")
	checkBadBackupArguments(n, base, repo)
}

// checkBadBackupArguments needs a backup of v in repo, and a volume r.
func checkBadBackupArguments(n *testkit.Cluster, base, repo string) {
	for _, c := range []struct {
		args   []string
		status int
		say    string
	}{
		{[]string{"volume", "backup", "v"}, testkit.ExitUsage, "name a volume and a backup repository"},
		{[]string{"volume", "backup", "nope", filepath.Join(base, "new")}, testkit.ExitFailed, "no volume"},
		{[]string{"volume", "backup", "ls", filepath.Join(base, "new")}, testkit.ExitFailed, "no backup directory"}, // the failed backup did not create it
		{[]string{"volume", "backup", "ls", "/nonexistent"}, testkit.ExitFailed, "no backup directory"},
		{[]string{"volume", "backup", "ls", base}, testkit.ExitFailed, "no backups in"},
		{[]string{"volume", "backup", "v", base}, testkit.ExitFailed, "is not a backup repository"},
		{[]string{"volume", "backup", "rm", repo, "v"}, testkit.ExitUsage, "is not a valid backup name"},
		{[]string{"volume", "restore", repo, "v@nope", "x"}, testkit.ExitFailed, "no backup v@nope"},
		{[]string{"volume", "restore", repo, "w", "x"}, testkit.ExitFailed, "no backup of volume"},
		{[]string{"volume", "restore", repo, "v", "r"}, testkit.ExitFailed, "already exists"},
		{[]string{"volume", "backup", "ls", "s3://"}, testkit.ExitUsage, "does not name a bucket"},
	} {
		if r := n.Cairn(c.args...); r.Status != c.status || !strings.Contains(r.Err, c.say) || strings.Contains(r.Err, "\n") {
			n.T.Errorf("cairn %v: status %d, %q; want %d and %q", c.args, r.Status, r.Err, c.status, c.say)
		}
	}
}
