package manual_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

const disasterPage = repositoryRoot + "docs/how-to/disaster-recovery.md"

// TestLongDisasterRecoveryPage runs the page on the machines of testdata/site.sh. Its setup comments
// cause each disaster, and compare the data afterwards.
func TestLongDisasterRecoveryPage(t *testing.T) {
	testenv.Long(t)
	testenv.Root(t)
	testenv.Programs(t, "unshare", "nsenter", "flock", "useradd", "ip")
	script, err := os.ReadFile("testdata/site.sh")
	if err != nil {
		t.Fatal(err)
	}
	root := exampleHome(t)
	for _, name := range []string{"site", "ssh", "systemctl"} {
		if err := os.WriteFile(filepath.Join(root, "bin", name), script, 0o700); err != nil {
			t.Fatal(err)
		}
	}
	checkOnMachines(t, disasterPage, root, "site serve", 600)
}
