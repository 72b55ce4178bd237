package backup_test

import (
	"bytes"
	"math/rand/v2"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// An import, a backup and a restore continue when the host that serves them is killed and
// restarted.
func TestLongTransfersSurviveHostRestart(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	n := testkit.Up(t, testkit.Dir(t), "--processes", "--hosts", "1")
	base := n.Beside("")
	img, repo := make([]byte, 192<<20), filepath.Join(base, "repo")
	if _, err := rand.NewChaCha8([32]byte{11}).Read(img); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(base, "img"), img, 0o600); err != nil {
		t.Fatal(err)
	}
	// through runs a command and kills the host while it is in progress.
	through := func(begun func() bool, args ...string) {
		t.Helper()
		cmd := n.StartCommand(args...)
		testkit.Until(t, "some of it is done", begun)
		if err := cmd.Process.Signal(syscall.SIGSTOP); err != nil {
			t.Fatal(err)
		}
		if err := (fault.Processes{Dir: n.Dir}).Kill("host-1"); err != nil {
			t.Fatal(err)
		}
		if err := cmd.Process.Signal(syscall.SIGCONT); err != nil {
			t.Fatal(err)
		}
		if err := cmd.Wait(); err != nil {
			t.Fatalf("%v: %v", args, err)
		}
	}
	filling := func(part string) func() bool {
		return func() bool {
			r := n.Cairn("volume", "show", part, "-o", "json")
			return r.Status == 0 && testkit.Decode[health.Volume](t, r.Out).Allocated > 0
		}
	}
	through(filling("v.part"), "volume", "import", "v", filepath.Join(base, "img"))
	through(func() bool { return len(dataObjects(t, repo)) > 0 }, "volume", "backup", "v", repo)
	through(filling("r.part"), "volume", "restore", repo, "v", "r")
	for _, v := range []string{"v", "r"} {
		if !bytes.Equal(n.Image(v), img) {
			t.Errorf("volume %s is not the image", v)
		}
	}
}
