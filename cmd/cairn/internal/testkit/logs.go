package testkit

import (
	"os"
	"path/filepath"
	"regexp"

	"github.com/cairnstore/cairn/chaos/rig/machines"
)

func (c *Cluster) logFile(name string) string { return filepath.Join(c.Dir, "log", name+".log") }

// Log returns everything that a daemon has logged, without its ready lines.
func (c *Cluster) Log(name string) string {
	c.T.Helper()
	text, err := os.ReadFile(c.logFile(name))
	c.Must(err)
	return regexp.MustCompile(`(?m)^ready\n`).ReplaceAllString(string(text), "")
}

func (c *Cluster) printLogsIfFailed() {
	switch {
	case !c.T.Failed():
	case c.daemons != nil:
		c.T.Logf("the daemons' logs end with:\n%s", c.allDaemons().Logs())
	default:
		c.T.Logf("the logs of %s end with:\n%s%s", c.Dir, machines.Tails(c.upOutput()), machines.TailsIn(filepath.Join(c.Dir, "log")))
	}
}
