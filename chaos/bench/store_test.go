package bench

import (
	"bytes"
	"context"
	"encoding/json"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

// Takes every measurement on a small store, and checks that nothing is left behind.
func TestLongStoreFigures(t *testing.T) {
	testenv.Long(t)
	testenv.Programs(t, "fio")
	bin := testenv.Binary(t)
	dir := t.TempDir()
	var out, talk bytes.Buffer
	ctx, cancel := context.WithTimeout(context.Background(), 6*time.Minute)
	defer cancel()
	cfg := StoreConfig{Bin: bin, Dir: dir, Out: &out, Talk: &talk, JSON: true, Rounds: 1, Each: 200 * time.Millisecond,
		StoreBytes: 1 << 30, Overwrites: 1, KillBytes: 64 << 20, Sample: bin}
	if err := RunStore(ctx, cfg); err != nil {
		t.Fatalf("%v\n%s", err, talk.String())
	}
	var r StoreResult
	if err := json.Unmarshal(out.Bytes(), &r); err != nil {
		t.Fatal(err)
	}
	want := []string{"4k random write, depth 32", "4k random write, depth 1", "4k write + flush, depth 32", "4k write + flush, depth 1",
		"4k random read, warm, depth 32", "4k random read, warm, depth 1", "4k random read, cold, depth 32", "4k random read, cold, depth 1",
		"index page", "1 MiB sequential write", "1 MiB sequential read", "write amplification", "IOPS when full", "longest write", "opening 64 MiB"}
	want = slices.Concat(want, slices.Repeat([]string{"fill 75 %"}, 6), slices.Repeat([]string{"fill 85 %"}, 6), []string{"memory per TiB", "memory besides"},
		slices.Repeat([]string{cfg.Sample}, 5), []string{"random data: compressor", "random data: raw bytes"})
	if len(r.Figures) != len(want) {
		t.Fatalf("%d figures, want %d: %s", len(r.Figures), len(want), out.String())
	}
	for i, f := range r.Figures {
		difference := want[i] == "index page" || strings.Contains(f.Name, "CPU added") // a difference of CPU times, which can be negative on a busy machine
		if !strings.HasPrefix(f.Name, want[i]) || f.Value <= 0 && !difference || f.Unit == "" {
			t.Errorf("figure %d is %+v, want one of %q", i, f, want[i])
		}
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
		t.Errorf("left behind: %v, %v", left, err)
	}
	cfg.Only = []string{"nothing"}
	if err := RunStore(ctx, cfg); err == nil || !strings.Contains(err.Error(), "sustained") {
		t.Errorf("unknown figures: %v", err)
	}
}
