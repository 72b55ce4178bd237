package backup_test

import (
	"bytes"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/backupops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// The restore's task cannot start while the only host of the repository is in maintenance.
func TestRestoreOfTheLatestBackupOutlastsItsExpiry(t *testing.T) {
	t.Parallel()
	n := testkit.Up(t, testkit.Dir(t), "--hosts", "2", "--meta-nodes", "1")
	repo := n.Beside("repo")
	n.OK("volume", "create", "db", "--size", "16M")
	n.WriteTo("db", 7)
	n.OK("repo", "add", "safe", repo, "--hosts", "host-2", "--no-encrypt")
	n.OK("backup", "create", "db", repo)
	first := testkit.Decode[[]backupops.Backup](t, n.OK("backup", "ls", repo, "-o", "json"))[0].Name()
	n.OK("host", "maintenance", "host-2", "--for", "1h")
	restore := n.StartCommand("backup", "restore", "safe", "db", "back")
	n.AwaitTask(1, "exists", func(admin.TaskView) bool { return true })
	n.OK("backup", "create", "db", repo)
	n.OK("backup", "rm", repo, first)
	n.OK("host", "maintenance", "host-2", "--end")
	n.Must(restore.Wait())
	if !bytes.HasPrefix(n.Image("back"), bytes.Repeat([]byte{7}, 64<<10)) {
		t.Error("the backup has other data")
	}
}
