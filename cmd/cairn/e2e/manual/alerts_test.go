package manual_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	"github.com/cairnstore/cairn/docs/samples"
)

// The sample alerts fire when a component is lost, even when all are, and Prometheus accepts the
// sample configuration.
func TestSampleAlerts(t *testing.T) {
	t.Parallel()
	testkit.Tool(t, "promtool", "test", "rules", "testdata/alerts_test.yml")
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
