package machine

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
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

func TestClaimOfARunningMachine(t *testing.T) {
	boot, err := linux.BootID()
	start, serr := startTicks(os.Getpid()) // this process stands in for QEMU
	if err := errors.Join(err, serr); err != nil {
		t.Fatal(err)
	}
	before, after := time.Now().Add(-24*time.Hour).UnixNano(), time.Now().Add(24*time.Hour).UnixNano()
	for what, c := range map[string]struct {
		recorded, created int64 // 0: no owner is recorded
		want              status.Kind
		left              string
	}{
		"started by an earlier release":               {0, before, status.OK, "secret"},
		"started by an earlier release in a rollback": {before - 1, before, status.OK, ""},
		"of a VM that has been replaced":              {before, after, status.Exists, "secret"},
		"of a VM that restored metadata lacks":        {before, before - 1, status.Exists, "secret"},
	} {
		dir := t.TempDir()
		f := filesOf(dir, "a")
		if c.recorded != 0 {
			_, err = Claim(dir, "a", Owner{CreatedUnixNs: c.recorded}, true)
		}
		writeLogs(t, f)
		rec := record{Version: recordVersion, Spec: Spec{Name: "a"}, PID: os.Getpid(), Start: start, BootID: boot}
		if err := errors.Join(err, rec.save(f)); err != nil {
			t.Fatal(err)
		}
		_, err := Claim(dir, "a", Owner{CreatedUnixNs: c.created}, false)
		if left, rerr := os.ReadFile(f.consoleLog); status.Of(err) != c.want || rerr != nil || string(left) != c.left {
			t.Errorf("a machine %s: %v; its log has %q, %v", what, err, left, rerr)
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
