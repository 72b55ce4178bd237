package manual_test

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

const secondSitePage = repositoryRoot + "docs/how-to/second-site.md"

// TestLongSecondSitePage runs the page on two local clusters that share /mnt. `ssh a` and `ssh b` choose the cluster.
func TestLongSecondSitePage(t *testing.T) {
	testenv.Long(t)
	testkit.NeedQEMU(t)
	testenv.Programs(t, "bash", "jq", "qemu-io")
	s := exampleShell{t, exampleHome(t)}
	shell := func(line string) (string, error) {
		if site, starts := strings.CutPrefix(line, "start site "); starts {
			c := testkit.Up(t, filepath.Join(s.home, site), "--hosts", "1", "--meta-nodes", "1")
			t.Cleanup(func() { c.Cairn("down") }) // QEMU would outlive a kill
			return "", nil
		}
		return s.run(`ssh() { CAIRN_DIR=~/$1 "${@:2}"; }; ` + line)
	}
	readManualPage(t, secondSitePage).check(t, shell)
}
