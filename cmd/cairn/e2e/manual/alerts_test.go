package manual_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	"github.com/cairnstore/cairn/docs/samples"
)

// The sample alerts fire when a component is lost, even when all are, and Prometheus accepts the
// sample configuration.
func TestSampleAlerts(t *testing.T) {
	t.Parallel()
	testenv.Programs(t, "promtool")
	// This only computes, so on a busy machine it can outlast the timeout for commands that hang.
	if out, err := exec.CommandContext(t.Context(), "promtool", "test", "rules", "testdata/alerts_test.yml").CombinedOutput(); err != nil {
		t.Fatalf("promtool: %v\n%s", err, out)
	}
	dir := t.TempDir()
	for _, name := range []string{"prometheus.yml", "alerts.yml"} {
		b, err := samples.Files.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(dir, name), b, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	testkit.Tool(t, "promtool", "check", "config", "--syntax-only", filepath.Join(dir, "prometheus.yml"))
}
