// This file quotes logs in failure messages.

package machines

import (
	"fmt"
	"os"
	"path/filepath"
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
