package testkit

import (
	"os"
	"testing"
)

// The test runs itself in a child process, where its wait fails.
func TestFailedWaitPrintsLastErrorAndLogs(t *testing.T) {
	if os.Getenv("CAIRN_TEST_CHILD") != "" {
		NewMachines(t).StartAll("meta", 1)
		c := Up(t, Dir(t), "--hosts", "1", "--meta-nodes", "1")
		until(t, 0, "a missing volume", func() bool { return c.Cairn("volume", "show", "absent").Status == ExitOK })
		return
	}
	r := Run(t, "env", "CAIRN_TEST_CHILD=1", "CAIRN_BIN="+Binary(t), os.Args[0], "-test.run=^"+t.Name()+"$")
	WantText(t, r, "waiting for: a missing volume", "volume show absent", "there is no volume", "--- cairn.log", "stores open", "--- meta-1.log")
}
