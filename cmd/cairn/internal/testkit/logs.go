package testkit

import (
	"os"
	"path/filepath"
	"regexp"
)

// Log returns everything that a daemon has logged, without its ready lines.
func (c *Cluster) Log(name string) string {
	c.T.Helper()
	text, err := os.ReadFile(filepath.Join(c.Dir, "log", name+".log"))
	c.Must(err)
	return regexp.MustCompile(`(?m)^ready\n`).ReplaceAllString(string(text), "")
}

func (c *Cluster) printLogsIfFailed() {
	if c.T.Failed() {
		c.T.Logf("the logs of %s end with:\n%s", c.Dir, c.rig.Tail())
	}
}
