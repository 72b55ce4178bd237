package backup_test

import (
	"bytes"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	"github.com/cairnstore/cairn/nbd"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
)

// attachment is a running `cairn backup attach`, with a client.
type attachment struct {
	*nbdclient.Client
	uri  string
	stop func() (said string, err error)
}

func attachBackup(n *testkit.Cluster, repo, name string) attachment {
	n.T.Helper()
	var said bytes.Buffer
	cmd := exec.CommandContext(n.T.Context(), n.Program, "backup", "attach", repo, name, "-o", "json", "--dir", n.Dir)
	cmd.Stderr, cmd.SysProcAttr = &said, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	out, err := cmd.StdoutPipe()
	n.Must(errors.Join(err, cmd.Start()))
	var b backupops.AttachedBackup
	if err := json.NewDecoder(out).Decode(&b); err != nil {
		n.T.Fatal(err, cmd.Wait(), said.String())
	}
	u, err := url.Parse(b.URI)
	n.Must(err)
	socket := nbd.SocketOf(u)
	if st, err := os.Stat(socket); err != nil || st.Mode().Perm() != 0o600 {
		n.T.Errorf("the socket is not private: %v, %v", st, err)
	}
	c, err := nbdclient.Dial(n.T.Context(), b.URI, nil)
	n.Must(err)
	return attachment{c, b.URI, func() (string, error) {
		err := errors.Join(cmd.Process.Signal(os.Interrupt), cmd.Wait())
		_ = c.Close() // the server has gone
		if _, err := os.Stat(filepath.Dir(socket)); err == nil {
			n.T.Error("the socket's directory is left")
		}
		return said.String(), err
	}}
}

func (a attachment) check(t *testing.T, want []byte, from, to int) {
	t.Helper()
	got := make([]byte, to-from)
	if _, err := a.ReadAt(got, int64(from)); err != nil || !bytes.Equal(got, want[from:to]) {
		t.Errorf("bytes %d to %d differ: %v", from, to, err)
	}
}

func (a attachment) end(t *testing.T) {
	t.Helper()
	if said, err := a.stop(); err != nil {
		t.Errorf("%v: %s", err, said)
	}
}

func filesOfData(n *testkit.Cluster, repo string) []string {
	files, err := filepath.Glob(repo + "/data/*/*")
	n.Must(err)
	return files
}

func TestAttachBackup(t *testing.T) {
	t.Parallel()
	n := testkit.Up(t, testkit.Dir(t), "--meta-nodes", "1", "--hosts", "1")
	want, dir := importRandom(n, "db", 3<<20+4096), n.Beside("nas")
	n.OK("repo", "add", "nas", dir, "--hosts", "all", "--no-encrypt")
	backUp(n, "db", "nas")
	n.Fails("has no backup", "backup", "attach", "nas", "other")
	n.Fails("socket", "backup", "attach", "nas", "db", "--socket", n.Beside("db"))
	for _, repo := range []string{"nas", dir} {
		a := attachBackup(n, repo, "db")
		if _, err := a.WriteAt(make([]byte, 4096), 0); err == nil {
			t.Error("a write succeeds")
		}
		a.check(t, want, 1<<20-7, 1<<20+9)
		a.check(t, want, 0, len(want))
		a.end(t)
	}

	for _, file := range filesOfData(n, dir) {
		data, err := os.ReadFile(file)
		if n.Must(err); len(data) > 1<<20 {
			data[100_000] ^= 1
			n.Must(os.WriteFile(file, data, 0o600))
			break
		}
	}
	for i, repo := range []string{"nas", dir} {
		a, lost := attachBackup(n, repo, "db"), 0
		for off := 0; off < 3<<20; off += 64 << 10 {
			if _, err := a.ReadAt(make([]byte, 1), int64(off)); err != nil {
				lost++
			} else {
				a.check(t, want, off, off+64<<10)
			}
		}
		// The first command records the damage, so the second warns of it.
		if said, err := a.stop(); lost != 1 || err == nil || !strings.Contains(said, "1 read of backup") || strings.Contains(said, "warning") != (i == 1) {
			t.Errorf("%s has lost %d pieces: %v: %s", repo, lost, err, said)
		}
	}
}

func TestLongAttachedBackupSurvives(t *testing.T) {
	testenv.Long(t)
	n := testkit.Up(t, testkit.Dir(t), "--processes", "--meta-nodes", "1")
	want := importRandom(n, "db", 8<<20)
	n.OK("repo", "add", "nas", n.Beside("nas"), "--hosts", "host-1,host-2", "--passphrase-file", secretFile(n, "some long words"))
	n.OK("volume", "resize", "db", "--size", "1G")
	b := backUp(n, "db", "nas")
	n.OK("tenant", "create", "acme")
	n.LoggedIn("bob", "--tenant", "acme").Want("nas", "backup", "attach", "repo:nas", "db")
	n.LoggedIn("eve", "--role", "viewer").Want("may not do this", "backup", "attach", "repo:nas", "db")

	a := attachBackup(n, "nas", "db")
	for off, hole := range map[uint64]bool{0: false, 512 << 20: true} {
		if x, err := a.BlockStatus(off, 1<<20); err != nil || (x[0].State&nbd.StateZero != 0) != hole {
			t.Errorf("the status at %d is %v: %v", off, x, err)
		}
	}
	procs := fault.Processes{Dir: n.Dir}
	for i, host := range []string{"host-1", "host-2"} {
		n.Must(errors.Join(procs.Hold(host), procs.Kill(host)))
		a.check(t, want, i<<20, (i+1)<<20)
		n.Must(procs.Release(host))
		testkit.Until(t, "the host is back", func() bool { return n.Cairn("repo", "set", "nas", "--hosts", "host-1,host-2").Status == testkit.ExitOK })
	}
	n.OK("backup", "rm", "nas", b.Name())
	n.OK("repo", "sweep", "nas")
	a.check(t, want, 0, len(want))
	a.end(t)
	testkit.Until(t, "the pin is gone", func() bool {
		n.OK("repo", "sweep", "nas")
		return len(filesOfData(n, n.Beside("nas"))) == 0
	})
}

// backUpSparseFile backs up an image as the volume "big", without a cluster.
func backUpSparseFile(n *testkit.Cluster, path, location string, size uint64) {
	ctx := n.T.Context()
	f, err := os.Open(path)
	n.Must(err)
	defer func() { n.Must(f.Close()) }()
	x, dirty := &backup.Index{Volume: "big", ID: "1", SizeBytes: size}, backup.Dirty{}
	for end := int64(0); ; {
		start, err := f.Seek(end, unix.SEEK_DATA)
		if errors.Is(err, unix.ENXIO) {
			break
		}
		n.Must(err)
		end, err = f.Seek(start, unix.SEEK_HOLE)
		n.Must(err)
		dirty.Add(uint64(start), uint64(end-start))
	}
	bucket, err := backup.OpenS3(location)
	n.Must(err)
	r, err := backup.Init(ctx, bucket, backup.InitOptions{})
	n.Must(err)
	n.Must(r.Begin(ctx, x))
	n.Must(r.Create(ctx, x, nil, dirty, f, func(int64) {}))
}

func TestLongOneFileFromALargeBackup(t *testing.T) {
	testenv.Long(t)
	testenv.Root(t)
	testenv.Programs(t, "mkfs.ext4", "debugfs", "nbdfuse", "fusermount3")
	s3, n := startMinIO(t), testkit.At(t, testkit.Dir(t))
	tree, mount, image := t.TempDir(), t.TempDir(), filepath.Join(t.TempDir(), "big.raw")
	other := make([]byte, 1<<20)
	for i := range 320 {
		dir := filepath.Join(tree, fmt.Sprint(i))
		_, _ = rand.Read(other) // never fails
		n.Must(errors.Join(os.Mkdir(dir, 0o700), os.WriteFile(dir+"/other", other, 0o600), os.WriteFile(dir+"/small", fmt.Append(nil, "file ", i), 0o600)))
	}
	testkit.Tool(t, "mkfs.ext4", "-q", "-E", "lazy_itable_init,lazy_journal_init", "-d", tree, image, "1T")
	backUpSparseFile(n, image, "s3://disks/c", 1<<40)
	stored := s3.Take().Uploaded

	a := attachBackup(n, "s3://disks/c", "big")
	disk := filepath.Join(mount, "disk")
	fuse := exec.Command("nbdfuse", "-r", disk, a.uri)
	n.Must(fuse.Start())
	defer func() {
		testkit.Tool(t, "fusermount3", "-u", mount)
		n.Must(fuse.Wait())
		a.end(t)
	}()
	testkit.Until(t, "nbdfuse shows the disk", func() bool { _, err := os.Stat(disk); return err == nil })
	got := testkit.Run(t, "debugfs", "-c", "-R", "cat /200/small", disk)
	used := s3.Take()
	t.Logf("%d KiB of %d MiB downloaded in %d requests", used.Downloaded>>10, stored>>20, used.Requests)
	if got.Out != "file 200" || used.Downloaded > 32<<20 || stored < 320<<20 {
		t.Errorf("%+v", got)
	}
}
