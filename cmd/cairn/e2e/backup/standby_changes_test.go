// This file changes what a second site follows, while it does so.

package backup_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// The backup of an interrupted first copy expires. The next one differs in what has been copied.
func TestLongStandbyResumesItsFirstCopy(t *testing.T) {
	a, b := startSite(t, "a", nil), startSite(t, "b", nil)
	importRandom(a.Cluster, "db", 48<<20)
	a.protect()
	b.register(a, "--read-only")
	for s, want := range map[*site]string{a: "read-write", b: "read-only"} {
		if all, one := s.OK("repo", "ls"), s.OK("repo", "show", "a"); !strings.Contains(all, want) || !strings.Contains(one, want) {
			t.Fatalf("the repository is not shown as %s:\n%s\n%s", want, all, one)
		}
	}
	b.OK("repo", "set", "a", "--bwlimit", "1M")
	b.OK("protect", "set", "dr", "--from", "a", "--all", "--every", "300d", "--keep", "last=5")
	var task uint64
	testkit.Until(t, "the first copy begins", func() bool {
		for _, x := range testkit.Decode[[]health.Standby](t, b.OK("standby", "ls", "-o", "json")) {
			task = x.Task
		}
		return task != 0
	})
	awaitCopying(b.Cluster, task)
	b.Kill()
	db := a.change("write -z 0 1M", "write -P 7 2M 4k")
	b.restart()
	b.OK("repo", "set", "a", "--bwlimit", "0")
	b.update()
	b.OK("task", "wait", fmt.Sprint(task))
	b.failOver(db)
}

func TestLongStandbyGetsANewDisk(t *testing.T) {
	a, b := startSite(t, "a", nil), startSite(t, "b", nil)
	a.OK("volume", "create", "root", "--size", "4M", "--encrypt")
	a.OK("vm", "create", "web", "--volume", "root")
	a.protect()
	b.follow(a)
	b.update()
	db := importRandom(a.Cluster, "db", 1<<20)
	a.OK("vm", "disk", "add", "web", "db")
	a.backUp()
	b.update()
	wantContents(b.Cluster, "db@"+b.point("web"), db)
	for name, want := range map[string]bool{"root": true, "db": false} {
		if shown := b.OK("volume", "show", name, "-o", "json"); strings.Contains(shown, `"default"`) != want {
			t.Errorf("volume %s is not encrypted as at the source: %s", name, shown)
		}
	}

	a.OK("protect", "set", "prod", "--without", "db")
	a.change("write 0 4k")
	b.update()
	if omitted := b.standby("web").Omitted; !strings.Contains(omitted, "disk db") {
		t.Errorf("the standby does not name its outdated disk: %q", omitted)
	}
}

// There are many more standbys than task slots.
func TestLongStandbysOfManyClonesMove(t *testing.T) {
	a, b, db := startFollowing(t, nil, 1<<20)
	a.OK("snapshot", "create", "db@base")
	want := map[string][]byte{"db": db}
	for i := range 30 {
		name := fmt.Sprint("clone", i)
		a.OK("volume", "clone", "db@base", name)
		want[name] = changeVolume(a.Cluster, name, fmt.Sprintf("write -P %d 4k 4k", i))
	}
	a.OK("standby", "demote", "--all", "--to", b.id())
	b.OK("standby", "promote", "--all")
	for name, data := range want {
		wantContents(b.Cluster, name, data)
	}
}
