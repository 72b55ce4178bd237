package cluster_test

import (
	"cmp"
	"os"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/chaos/storm"
	"github.com/cairnstore/cairn/chaos/storm/report"
	"github.com/cairnstore/cairn/chaos/storm/scenario"
)

// TestChaos does what `cairn chaos run` does: verified random I/O while hosts, the gateway and
// metadata leaders are killed, held down and paused at random.
//
// CAIRN_CHAOS_SECONDS sets its length and CAIRN_CHAOS_SEED its seed. CAIRN_CHAOS_SCRIPT names
// another scenario file (see chaos/storm/scenario), such as the lines that a run has printed.
// CAIRN_CHAOS_KEEP is a directory for the history of a failed run.
func TestChaos(t *testing.T) {
	seconds, err := strconv.Atoi(cmp.Or(os.Getenv("CAIRN_CHAOS_SECONDS"), "35"))
	if err != nil {
		t.Fatalf("CAIRN_CHAOS_SECONDS: %v", err)
	}
	seed, err := strconv.ParseUint(cmp.Or(os.Getenv("CAIRN_CHAOS_SEED"), strconv.FormatInt(time.Now().UnixNano(), 10)), 10, 64)
	if err != nil {
		t.Fatalf("CAIRN_CHAOS_SEED: %v", err)
	}
	t.Logf("CAIRN_CHAOS_SEED=%d CAIRN_CHAOS_SECONDS=%d", seed, seconds)
	sc, err := scenario.Find("crashes")
	if err != nil {
		t.Fatal(err)
	}
	if name := os.Getenv("CAIRN_CHAOS_SCRIPT"); name != "" {
		text, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		if sc, err = scenario.Parse(filepath.Base(name), string(text)); err != nil {
			t.Fatal(err)
		}
	}
	cfg := storm.Config{Bin: testenv.Binary(t), Scenario: sc, Seed: seed, For: time.Duration(seconds) * time.Second, Faults: t.Output(), Talk: t.Output()}
	cfg.Logs = func(text string) error { t.Log(text); return nil }
	if dir := os.Getenv("CAIRN_CHAOS_KEEP"); dir != "" {
		cfg.History = filepath.Join(dir, "history-"+strconv.Itoa(os.Getpid())+".json")
	}
	r, err := storm.Run(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Log(storm.Sum(r))
	if r.Verdict == report.Failed || r.Verdict == report.Void && seconds > 30 {
		t.Fatal(r.Err())
	}
	for _, x := range r.Rounds {
		for _, k := range x.Kinds {
			if k.Answered == 0 {
				t.Errorf("no %s was answered in round %d", k.Kind, x.Number)
			}
		}
	}
}
