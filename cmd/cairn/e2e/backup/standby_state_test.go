// This file follows the advice of `cairn status` on standbys.

package backup_test

import (
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// The first site keeps writing after a forced failover. It then gives way, keeps those writes, and
// downloads only what differs.
func TestLongStandbySplitBrainAndReturn(t *testing.T) {
	storage := startSiteStorage(t)
	a, b, _ := startFollowing(t, storage, 32<<20)
	b.Fails("has changed", "standby", "promote", "db", "--force", "--if-match", "another")
	b.Fails("has changed", "standby", "rm", "db", "--if-match", "another")
	seen := testkit.Decode[[]struct{ ETag string }](t, b.OK("standby", "ls", "-o", "json"))[0].ETag
	testkit.WantText(t, b.Cairn("standby", "promote", "db", "--force", "--if-match", seen), "not stop")
	b.register(b)
	b.AwaitFinding("promoted-unprotected").Run("protect set", "prod", "b")
	b.AwaitRecovery()
	const differing = 2 << 20
	atA, atB := a.change("write 8M 1M"), b.change(b.noise(1<<20))
	a.follow(b)
	b.beginUpdate()
	b.AwaitFinding("split-brain")
	advice := a.AwaitFinding("split-brain")
	a.AwaitStatus(2, b.id())
	wantContents(a.Cluster, "db", atA)
	wantContents(b.Cluster, "db", atB)

	a.OK("protect", "pause", "dr")
	storage.Take()
	advice.Run("standby demote")
	kept := "db@" + a.point("db")
	a.OK("protect", "resume", "dr")
	a.update()
	if got := storage.Take().Downloaded; got < differing || got > differing*3/2 {
		t.Errorf("%d bytes were downloaded for %d that differ", got, differing)
	}
	a.wantPoint("db", atB)
	a.AwaitRecovery()
	testkit.Until(t, "the second site learns of the demotion", func() bool {
		b.Cairn("protect", "run", "dr")
		return b.standby("db").State == "active"
	})
	b.AwaitRecovery()

	atB = changeVolume(b.Cluster, "db", "write 16M 4k")
	b.OK("standby", "demote", "db", "--to", a.id())
	a.OK("standby", "promote", "db")
	wantContents(a.Cluster, "db", atB)
	wantContents(a.Cluster, kept, atA)
	atA = a.change("write 20M 4k")
	b.update()
	b.wantPoint("db", atA)
}

// The second site's runs succeed, but the first site makes no more backups.
func TestLongStandbyAgesWithItsSource(t *testing.T) {
	a, b, _ := startFollowing(t, nil, 1<<20)
	b.OK("protect", "set", "dr", "--every", "5s")
	advice := b.AwaitFinding("standby-overdue", "source cluster")
	b.AwaitStatus(1, "STANDBY", "DATA AGE")
	a.backUp()
	advice.Run("protect run")
	b.AwaitRecovery()

	b.OK("protect", "rm", "dr")
	db := a.change("write 0 4k")
	b.AwaitFinding("standby-unfollowed").Run("protect set", "dr", "a")
	b.update()
	b.AwaitRecovery()
	b.wantPoint("db", db)

	b.OK("protect", "rm", "dr")
	b.AwaitFinding("standby-unfollowed").Run("standby rm")
	b.AwaitRecovery()
	if left := b.Volumes(); left != "[]" {
		t.Errorf("the volumes %s are left", left)
	}
}
