// This file records the commands that the tests of a package apply.

package differential

import (
	"bytes"
	"encoding/gob"
	"encoding/json"
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

// An entry is a command that a test has applied.
type entry struct {
	Test    string
	Log     int     // counts from 0
	Version uint32  // of the test's state
	Direct  []Write // what the test has written since the previous entry, as a restore does
	Command []byte
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func run(t *testing.T, cmd *exec.Cmd) {
	t.Helper()
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", cmd, err, out)
	}
}

// overlay returns the flag with which the go command reads each key of files from its value.
func overlay(t *testing.T, files map[string]string) string {
	for name, from := range files {
		abs, err := filepath.Abs(from)
		check(t, err)
		files[name] = abs
	}
	text, err := json.Marshal(map[string]any{"Replace": files})
	check(t, err)
	file := filepath.Join(t.TempDir(), "overlay.json")
	check(t, os.WriteFile(file, text, 0o600))
	return "-overlay=" + file
}

// record runs the tests in a directory of meta, and returns a log for each state that they have used.
func record(t *testing.T, name string) (logs [][]entry) {
	pkg, dir := "../../"+name, t.TempDir()
	renamed, program := filepath.Join(dir, "apply.go"), filepath.Join(dir, name+".test")
	_, err := os.ReadDir(pkg) // makes go test discard its cached result when those tests change
	check(t, err)
	source, err := os.ReadFile("../../state/apply.go")
	check(t, err)
	check(t, os.WriteFile(renamed, bytes.Replace(source, []byte("\nfunc Apply("), []byte("\nfunc applyUnrecorded("), 1), 0o600))
	run(t, exec.Command("go", "test", "-C", pkg, "-c", "-vet=off", "-trimpath", "-ldflags=-w", "-o", program,
		overlay(t, map[string]string{"../state/apply.go": renamed, "../state/recorder.go": "testdata/recorder/recorder.go"})))

	file, err := os.Create(filepath.Join(dir, "recording"))
	check(t, err)
	defer func() { check(t, file.Close()) }()
	tests := exec.Command(program, "-test.short", "-test.parallel=1", "-rapid.seed=1", "-rapid.checks=25")
	tests.Dir, tests.ExtraFiles = pkg, []*os.File{file}
	run(t, tests)

	_, err = file.Seek(0, io.SeekStart)
	check(t, err)
	for dec := gob.NewDecoder(file); ; {
		var e entry
		err := dec.Decode(&e)
		if errors.Is(err, io.EOF) {
			return logs
		}
		check(t, err)
		if e.Log == len(logs) {
			logs = append(logs, nil)
		}
		logs[e.Log] = append(logs[e.Log], e)
	}
}
