package backup_test

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

func lastSnapshot(t *testing.T, n *testkit.Cluster, volume string) string {
	t.Helper()
	v := testkit.Decode[health.Volume](t, n.OK("volume", "show", volume, "-o", "json"))
	return v.Snapshots[len(v.Snapshots)-1]
}

// A backup of several volumes under writes is crash-consistent across all of them, and so is the
// following incremental backup.
func TestLongBackupGroupIsCrashConsistent(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	n := testkit.Up(t, testkit.Dir(t))
	repo := n.Beside("repo")
	n.OK("volume", "create", "log", "data", "--size", "64M")
	k := testkit.StartSequenceWriter(t, n.OK("volume", "attach", "data"), n.OK("volume", "attach", "log"))
	for range 2 {
		k.AwaitProgress()
		n.OK("volume", "backup", "log", "data", repo, "--begin")
		then := n.Image("data@" + lastSnapshot(t, n, "data"))
		k.AwaitProgress()
		names := strings.Fields(n.OK("volume", "backup", "log", "data", repo, "--finish"))
		if len(names) != 2 || strings.TrimPrefix(names[0], "data@") != strings.TrimPrefix(names[1], "log@") {
			t.Fatalf("two volumes have the backups %v", names)
		}
		for i, to := range []string{"data-then", "log-then"} {
			n.OK("volume", "restore", repo, names[i], to)
		}
		file := filepath.Join(t.TempDir(), "data")
		n.OK("volume", "backup", "export", repo, names[0], file)
		if b, err := os.ReadFile(file); err != nil || !bytes.Equal(b, then) {
			t.Errorf("%s is not what the volume was when it was begun: %v", names[0], err)
		}
		testkit.CheckConsistent(t, names[0], n.Image("data-then"), n.Image("log-then"))
		n.OK("volume", "rm", "--now", "data-then", "log-then")
	}
	k.End()
	w := testkit.Decode[backupops.Backup](t, n.OK("volume", "backup", "show", repo, "log", "-o", "json"))
	if w.Base == "" {
		t.Errorf("the second backup is not made upon the first: %+v", w)
	}
	n.Refuses("specified twice", "volume", "backup", "log", "log", repo)
}
