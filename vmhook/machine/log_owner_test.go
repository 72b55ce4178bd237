package machine

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/proto/status"
)

// writeLogs leaves the logs of two runs, which ended at the Unix seconds 100 and 200.
func writeLogs(t *testing.T, f files) {
	t.Helper()
	for file, at := range map[string]int64{f.consoleLog + ".old": 100, f.log + ".old": 100, f.consoleLog: 200, f.log: 200} {
		if err := errors.Join(os.MkdirAll(f.dir, 0o700), os.WriteFile(file, []byte("secret"), 0o600), os.Chtimes(file, time.Time{}, time.Unix(at, 0))); err != nil {
			t.Fatal(err)
		}
	}
}

func TestLogsStayOnlyWithTheirOwner(t *testing.T) {
	const recorded = `{"created_unix_ns":50000000000,"tenant":"acme","tenant_changes":1}` // the format of owner.json
	for what, c := range map[string]struct {
		file  string
		claim Owner
		left  int
	}{
		"the same VM":                       {recorded, Owner{50e9, "acme", 1}, 4},
		"a later VM":                        {recorded, Owner{60e9, "acme", 1}, 0},
		"another tenant":                    {recorded, Owner{50e9, "globex", 1}, 0},
		"back from another tenant":          {recorded, Owner{50e9, "acme", 3}, 0},
		"a damaged file":                    {"{", Owner{50e9, "acme", 0}, 0},
		"an earlier release":                {"", Owner{50e9, "acme", 0}, 4},
		"an earlier release, and two VMs":   {"", Owner{150e9, "acme", 0}, 2},
		"an earlier release, and a new VM":  {"", Owner{250e9, "acme", 0}, 0},
		"an earlier release, and its mover": {"", Owner{50e9, "acme", 1}, 0},
	} {
		dir := t.TempDir()
		f := filesOf(dir, "a")
		if writeLogs(t, f); c.file != "" {
			if err := os.WriteFile(filepath.Join(f.dir, ownerFile), []byte(c.file), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		_, err := Claim(dir, "a", c.claim, false)
		if left, _ := filepath.Glob(filepath.Join(f.dir, "*.log*")); err != nil || len(left) != c.left {
			t.Errorf("%s: %v are left: %v", what, left, err)
		}
		writeLogs(t, f)
		if discarded, err := Claim(dir, "a", c.claim, false); discarded || err != nil || len(LastLines(dir, "a", 1)) != 2 {
			t.Errorf("%s: a repeated claim discards logs: %v", what, err)
		}
	}
}

func TestRemoveDirSparesAMachine(t *testing.T) {
	dir := t.TempDir()
	writeLogs(t, filesOf(dir, "gone"))
	writeLogs(t, filesOf(dir, "runs"))
	_, err := Claim(dir, "never-ran", Owner{}, false)
	if err := errors.Join(err, os.WriteFile(filesOf(dir, "runs").record, nil, 0o600), RemoveDir(dir, "gone")); err != nil {
		t.Fatal(err)
	}
	err = RemoveDir(dir, "runs")
	if left, _ := Dirs(dir); !errors.Is(err, status.Held) || !slices.Equal(left, []string{"runs"}) {
		t.Errorf("%v are left: %v", left, err)
	}
}
