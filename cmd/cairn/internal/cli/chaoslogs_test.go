package cli

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// A run that fails says in a few lines what broke and where the daemons' logs are.
func TestAFailedChaosRunWritesTheLogsToAFile(t *testing.T) {
	script := filepath.Join(t.TempDir(), "faults.txt")
	if err := os.WriteFile(script, []byte("hosts 1\nmetas 1\npatience 1s\nat 300ms pause host-1 3s\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	r, _ := chaos(t, script)
	file := regexp.MustCompile(`logs are in (.*)`).FindStringSubmatch(r.err)
	if r.status != exitFailed || file == nil || strings.Contains(r.err, "level=") {
		t.Fatalf("status %d: %s\n%s", r.status, r.out, r.err)
	}
	if logs, err := os.ReadFile(file[1]); err != nil || !strings.Contains(string(logs), "--- host-1.log\n") {
		t.Errorf("%v: %s", err, logs)
	}
}
