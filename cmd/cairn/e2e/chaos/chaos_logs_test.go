package chaos_test

import (
	"encoding/json"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/storm/report"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// A failed run prints a short summary and the path of the daemons' logs.
func TestChaosRunSavesLogsOnFailure(t *testing.T) {
	t.Parallel()
	script := filepath.Join(t.TempDir(), "faults.txt")
	if err := os.WriteFile(script, []byte("hosts 1\nmetas 1\npatience 1s\nat 300ms pause host-1 3s\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	r, saved := runChaos(t, script, "-o", "json")
	var printed report.Report
	if err := json.Unmarshal([]byte(r.Out), &printed); err != nil || printed.Verdict != saved.Verdict {
		t.Errorf("-o json does not print the report (%v):\n%s", err, r.Out)
	}
	file := regexp.MustCompile(`logs are in (.*)`).FindStringSubmatch(r.Err)
	if r.Status != testkit.ExitFailed || file == nil || strings.Contains(r.Err, "level=") {
		t.Fatalf("status %d: %s\n%s", r.Status, r.Out, r.Err)
	}
	if logs, err := os.ReadFile(file[1]); err != nil || !strings.Contains(string(logs), "--- host-1.log\n") {
		t.Errorf("%v: %s", err, logs)
	}
	name := strings.TrimSuffix(file[1], ".log")
	logs, err := os.Stat(file[1])
	if page, perr := os.Stat(name + ".html"); err != nil || perr != nil || logs.Mode() != page.Mode() {
		t.Errorf("the logs and the report have different modes: %v, %v", err, perr)
	}
	if r := testkit.Run(t, testkit.Binary(t), "chaos", "run", "teatime", "--report", name); !strings.Contains(r.Err, "unknown scenario") {
		t.Errorf("the next run refuses to replace the logs: %s", r.Err)
	}
}

func TestChaosRunKeepsOtherLogs(t *testing.T) {
	t.Parallel()
	name := filepath.Join(t.TempDir(), "build")
	if err := os.WriteFile(name+".log", []byte("the compiler's output"), 0o600); err != nil {
		t.Fatal(err)
	}
	r := testkit.Run(t, testkit.Binary(t), "chaos", "run", scenarioFile(t, small+"load exec false"), "--report", name)
	testkit.WantText(t, r, "build.log already exists")
}
