package testkit

import (
	"os"
	"path/filepath"
)

// logTailBytes is how much of each daemon's log a failed test prints.
const logTailBytes = 6000

func (c *Cluster) logFile(name string) string { return filepath.Join(c.Dir, "log", name+".log") }

// Log returns everything that a daemon has logged.
func (c *Cluster) Log(name string) string {
	c.T.Helper()
	text, err := os.ReadFile(c.logFile(name))
	c.Must(err)
	return string(text)
}

// printLogsIfFailed prints the end of every daemon's log.
func (c *Cluster) printLogsIfFailed() {
	if !c.T.Failed() {
		return
	}
	files, _ := filepath.Glob(c.logFile("*")) // a cluster that never started has none
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			text = []byte(err.Error())
		}
		c.T.Logf("%s ends with:\n%s", file, text[max(0, len(text)-logTailBytes):])
	}
}
