// This file makes the updates of standbys fail. The last complete point must stay usable.

package backup_test

import (
	"bytes"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/s3lab"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// awaitProblem starts a run, and waits until `cairn status` gives a reason that contains says.
func (s *site) awaitProblem(says string) {
	s.T.Helper()
	s.beginUpdate()
	testkit.Until(s.T, "a finding about "+says, func() bool {
		fs, _ := s.Alarms()
		i := slices.IndexFunc(fs, func(f health.Finding) bool {
			return strings.HasPrefix(f.What, "policy dr") && strings.Contains(f.What, says)
		})
		if i >= 0 {
			s.T.Log(fs[i].What)
		}
		return i >= 0
	})
}

// failOver promotes db by force, and compares its contents.
func (s *site) failOver(want []byte) {
	s.T.Helper()
	s.OK("standby", "promote", "db", "--force")
	wantContents(s.Cluster, "db", want)
}

func TestLongStandbyLacksTenantAndNetwork(t *testing.T) {
	a, b, _ := startFollowing(t, nil, 1<<20)
	network := []string{"vm", "network", "create", "lan", "--bridge", "br0", "--subnet", "10.0.5.0/24"}
	a.OK("tenant", "create", "acme")
	a.OK("volume", "create", "acme.files", "--size", "4M", "--tenant", "acme")
	db := a.change("write 0 4k")
	b.awaitProblem("tenant")
	b.Fails("acme", "protect", "run", "dr")
	b.wantPoint("db", db)
	b.OK("tenant", "create", "acme")

	root := importRandom(a.Cluster, "mail", 2<<20)
	a.OK("vm", "create", "mail", "--volume", "mail")
	a.backUp()
	b.update()
	a.OK(network...)
	a.OK("vm", "nic", "add", "mail", "network=lan")
	changed := changeVolume(a.Cluster, "mail", "write 0 4k")
	a.backUp()
	b.awaitProblem("cairn vm network create lan")
	b.wantPoint("mail", root)
	b.OK(network...)
	b.update()
	b.wantPoint("mail", changed)
	b.AwaitRecovery()
	if tenant := b.standby("acme.files").Tenant; tenant != "acme" {
		t.Errorf("the standby belongs to tenant %q", tenant)
	}
}

func TestLongStandbyIsEncryptedWithItsOwnKey(t *testing.T) {
	a, b := startSite(t, "a", nil), startSite(t, "b", nil, "--store-size", "256M")
	a.OK("volume", "create", "db", "--size", "4M", "--encrypt")
	db := changeVolume(a.Cluster, "db", "write -P 0x51 0 1M")
	a.protect()
	b.follow(a)
	b.update()

	key := filepath.Join(b.Dir, "keys", "default")
	b.Interrupt()
	b.Must(os.Rename(key, b.Beside("key")))
	b.restart()
	changed := a.change("write -P 0x51 2M 1M")
	point := b.point("db")
	b.awaitProblem("key")
	b.Must(os.Rename(b.Beside("key"), key))
	session := b.Session()
	testkit.Until(t, "the host has read its key again", func() bool {
		hosts, err := session.Meta.Hosts(t.Context())
		return err == nil && hosts[0].Host.Wraps["default"] != ""
	})
	b.update()
	wantContents(b.Cluster, "db@"+point, db)
	b.failOver(changed)
	b.Interrupt()
	if found := findPlaintext(t, b.Dir, string(bytes.Repeat([]byte{0x51}, 64))); len(found) > 0 {
		t.Errorf("the second site stores plaintext: %v", found)
	}
}

func TestLongStandbyMeetsDamagedBackup(t *testing.T) {
	a, b, db := startFollowing(t, nil, 8<<20)
	intact := filesOfData(a.Cluster, a.Beside("repo"))
	changed := a.change(a.noise(4 << 20))
	eachLargeObject(a.Cluster, func(path string) error {
		if slices.Contains(intact, path) {
			return nil
		}
		return os.Truncate(path, 3<<20)
	})
	b.awaitProblem("damaged")
	b.wantPoint("db", db)

	a.Fails("cannot be restored", "backup", "verify", "a")
	a.backUp()
	b.update()
	b.AwaitRecovery()
	b.failOver(changed)
}

// The backup expires while the standby copies it, together with the one that the standby has.
func TestLongStandbyMeetsExpiredBackup(t *testing.T) {
	storage := startSiteStorage(t)
	a, b, db := startFollowing(t, storage, 8<<20)
	a.change(a.noise(8 << 20))
	storage.interrupt(t, storage.downloadsData, 1, b.beginUpdate, func() {
		b.wantPoint("db", db)
		db = a.change(a.noise(8 << 20))
		a.OK("repo", "sweep", "a")
	})
	b.update()
	b.failOver(db)
}

// Neither deletions in the first cluster nor the loss of its repository take a point from the second.
func TestLongStandbyOutlivesItsSource(t *testing.T) {
	a, b, db := startFollowing(t, nil, 1<<20)
	first := b.point("db")
	changed := a.change("write -z 0 1M")
	b.update()
	a.OK("volume", "rm", "db", "--now")
	testkit.Until(t, "the second site learns of the deletion", func() bool {
		b.update()
		return b.standby("db").State == "deleted"
	})
	id, other := b.standby("db").ID, importRandom(a.Cluster, "db", 2<<20)
	a.backUp()
	b.update()
	b.wantPoint("db", other)
	renamed := b.standby(id).Name
	a.Kill()
	a.Must(os.RemoveAll(a.Beside("repo")))
	b.awaitProblem(a.Beside("repo"))
	wantContents(b.Cluster, renamed+"@"+first, db)
	b.OK("standby", "promote", renamed, "--force")
	wantContents(b.Cluster, renamed, changed)
}

func TestLongStandbyIsFull(t *testing.T) {
	a, b, db := startFollowing(t, nil, 128<<20, "--store-size", "256M")
	b.OK("store", "compression", "--set", "off")
	a.change("write -P 1 0 128M")
	b.awaitProblem("space")
	b.wantPoint("db", db)
	b.failOver(db)
	changeVolume(b.Cluster, "db", "write 0 1M")
}

// The second site is killed during two updates. It completes the first, and is promoted during the
// second, without its repository.
func TestLongStandbyIsKilled(t *testing.T) {
	storage := startSiteStorage(t)
	a, b, db := startFollowing(t, storage, 24<<20)
	killDuringUpdate := func() (changed []byte) {
		changed = a.change(a.noise(24 << 20))
		b.OK("repo", "set", "a", "--bwlimit", "2M")
		b.beginUpdate()
		testkit.Until(t, "the update begins", func() bool { return b.standby("db").Task != 0 })
		awaitCopying(b.Cluster, b.standby("db").Task)
		b.Kill()
		storage.inject(s3lab.Every(1, s3lab.Fault{Status: http.StatusForbidden, Code: "AccessDenied"}))
		b.restart()
		b.wantPoint("db", db)
		return changed
	}
	db = killDuringUpdate()
	storage.inject(nil)
	b.OK("repo", "set", "a", "--bwlimit", "0")
	b.update()
	killDuringUpdate()
	b.failOver(db)
}

// The first site is killed before its final backup is complete, and then that backup is cancelled.
func TestLongStandbyDemotionIsInterrupted(t *testing.T) {
	storage := startSiteStorage(t)
	a, b, _ := startFollowing(t, storage, 1<<20)
	db := changeVolume(a.Cluster, "db", "write 0 4k")
	var demote *exec.Cmd
	storage.interrupt(t, storesIndex, 0, func() { demote = a.StartCommand("standby", "demote", "db", "--to", b.id()) }, func() {
		a.KillCommand(demote)
		a.Kill()
		a.restart()
		a.Refuses("db", "volume", "attach", "db")
		b.Fails("--force", "standby", "promote", "db")
		a.OK("task", "cancel", fmt.Sprint(a.standby("db").Task))
	})
	a.AwaitFinding("demotion-incomplete").Run("standby demote")
	a.AwaitRecovery()
	b.OK("standby", "promote", "db")
	wantContents(b.Cluster, "db", db)
	a.Fails("--force", "standby", "promote", "db")
}
