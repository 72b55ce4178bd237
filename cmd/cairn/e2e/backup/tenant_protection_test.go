package backup_test

import (
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

func TestTenantSeesBackupsOfAnAdministratorsPolicy(t *testing.T) {
	t.Parallel()
	n := testkit.Up(t, testkit.Dir(t), "--hosts", "1", "--meta-nodes", "1")
	n.OK("tenant", "create", "acme")
	n.OK("volume", "create", "acme.v", "--size", "16M", "--tenant", "acme")
	n.OK("repo", "add", "safe", n.Beside("safe"), "--hosts", "all", "--no-encrypt")
	n.OK("protect", "set", "daily", "--volume", "acme.v", "--every", "300d", "--to", "safe", "--keep-backups", "last=2")
	n.OK("protect", "run", "daily")

	bob := &admin.Session{Meta: n.LoggedIn("bob", "--tenant", "acme").Meta}
	rows, err := clusterops.Cluster(bob).VolumeRows(t.Context())
	if err != nil || len(rows) != 1 || rows[0].LastBackup == "" || rows[0].BackupDue {
		t.Errorf("the tenant sees %+v, %v", rows, err)
	}
}
