package testkit

import (
	"os"
	"testing"
)

func TestMain(m *testing.M) { Main(m, "--hosts", "1", "--meta-nodes", "1") }

// The second test can create the same objects only if those of the first are gone.
func TestSharedClusterIsReusedAndEmptied(t *testing.T) {
	pids := map[int]bool{}
	for _, name := range []string{"first", "second"} {
		t.Run(name, func(t *testing.T) {
			c := Shared(t)
			pids[c.Pid("up")] = true
			c.Must(os.Mkdir(c.Beside("own"), 0o700))
			c.OK("tenant", "create", "acme")
			c.OK("volume", "create", "base", "--size", "4M", "--tenant", "acme")
			c.OK("volume", "attach", "base")
			c.OK("snapshot", "create", "base@s")
			c.OK("volume", "clone", "base@s", "clone")
			c.OK("vm", "create", "web", "--volume", "clone")
		})
	}
	if len(pids) != 1 {
		t.Errorf("two tests in turn used %d clusters", len(pids))
	}
}
