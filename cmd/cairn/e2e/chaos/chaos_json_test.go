package chaos_test

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/storm/report"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

func TestChaosSimAndReplayPrintJSON(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "sim.replay")
	if err := os.WriteFile(file, []byte("seed 7\nsteps 50\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, args := range [][]string{{"chaos", "sim", "--seed", "7", "--steps", "50"}, {"chaos", "replay", file}} {
		var got struct {
			Seed, Operations int
			Hash, Violated   string
		}
		r := testkit.Run(t, testkit.Binary(t), append(args, "-o", "json")...)
		if err := json.Unmarshal([]byte(r.Out), &got); err != nil || r.Status != testkit.ExitOK || got.Seed != 7 || got.Operations == 0 || got.Violated != "" {
			t.Fatalf("%v: status %d, %v: %s\n%s", args, r.Status, err, r.Out, r.Err)
		}
		if text := testkit.Run(t, testkit.Binary(t), args...); !strings.Contains(text.Out, "hash "+got.Hash) {
			t.Errorf("%v: the hash is %s in JSON, but the text is\n%s", args, got.Hash, text.Out)
		}
	}
}

func TestChaosCheckPrintsJSON(t *testing.T) {
	t.Parallel()
	for window := time.Second; ; window *= 2 {
		check := fmt.Sprintf(`%s chaos check --uri "$uri" --for %v --report '' -o json`, testkit.Binary(t), window)
		r := testkit.Run(t, "nbdkit", "-U", "-", "memory", "16M", "--run", check)
		var got report.Report
		err := json.Unmarshal([]byte(r.Out), &got)
		if got.Verdict == report.Void && got.Operations < got.NeedOperations && window < 30*time.Second {
			continue
		}
		if err != nil || r.Status != testkit.ExitOK || got.Verdict != report.Passed {
			t.Fatalf("status %d, %v: %s\n%s", r.Status, err, r.Out, r.Err)
		}
		return
	}
}
