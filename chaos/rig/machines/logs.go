// This file quotes logs in failure messages.

package machines

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// tailBytes limits how much Tails shows of each log.
const tailBytes = 4 << 10

// Tails returns the end of each log file, under its name.
func Tails(files ...string) string {
	var b strings.Builder
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			text = []byte(err.Error())
		}
		fmt.Fprintf(&b, "--- %s\n%s\n", filepath.Base(file), strings.TrimRight(string(text[max(0, len(text)-tailBytes):]), "\n"))
	}
	return b.String()
}

// TailsIn returns the Tails of the files *.log in a directory.
func TailsIn(dir string) string {
	files, err := filepath.Glob(filepath.Join(dir, "*.log"))
	if err != nil {
		return err.Error()
	}
	return Tails(files...)
}

// Logs names the daemons that have exited by themselves, and returns the Tails of all their logs.
func Logs(daemons ...*Daemon) string {
	var exits string
	var files []string
	for _, d := range daemons {
		if d.Exited() {
			exits += fmt.Sprintf("%s has exited: %v\n", d.Name, d.process.cmd.ProcessState)
		}
		if !slices.Contains(files, d.Log) {
			files = append(files, d.Log)
		}
	}
	return exits + Tails(files...)
}

// LastLines returns the last n lines of the daemon's log.
func (d *Daemon) LastLines(n int) string {
	text, err := os.ReadFile(d.Log)
	if err != nil {
		return err.Error()
	}
	lines := strings.Split(strings.TrimSpace(string(text)), "\n")
	return strings.Join(lines[max(0, len(lines)-n):], "\n")
}
