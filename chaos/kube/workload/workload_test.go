package workload

import (
	"context"
	"errors"
	"io"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// written returns a volume with the generations up to last, and its path.
func written(t *testing.T, last uint64) (*volume, string) {
	path := filepath.Join(t.TempDir(), "blocks")
	v, err := open(path, "db", os.O_RDWR|os.O_CREATE)
	must(t, err)
	t.Cleanup(func() { must(t, v.close()) })
	for block := range ringBlocks {
		if g := lastWrite(block, last); g > 0 {
			put(t, v, block, "db", block, g)
		}
	}
	return v, path
}

// put overwrites the block at a place; generation 0 stands for zeros.
func put(t *testing.T, v *volume, at int, name string, block int, generation uint64) {
	clear(v.buffer)
	if generation > 0 {
		encode(v.buffer, name, block, generation)
	}
	_, err := v.file.WriteAt(v.buffer, int64(at)*stride)
	must(t, err)
}

func TestVerify(t *testing.T) {
	const last = lap + 2 // it wrote blocks 4 to 7
	for _, c := range []struct {
		name           string
		change         func(*volume)
		flushed, found uint64
		problem        string
	}{
		{"intact", func(*volume) {}, last, last, ""},
		{"flush not reported", func(*volume) {}, last - 1, last, ""},
		{"unflushed generation in part", func(v *volume) { put(t, v, 5, "db", 5, 2) }, last - 1, last - 1, ""},
		{"flushed generation in part", func(v *volume) { put(t, v, 5, "db", 5, 2) }, last, 0, "block 5 is from generation 2 instead of 66"},
		{"flushed generation missing", func(*volume) {}, last + 1, 0, "block 8 is from generation 3 instead of 67"},
		{"stale before the newest", func(v *volume) { put(t, v, 1, "db", 1, 1) }, 0, 0, "block 1 is from generation 1 instead of 65"},
		{"lost", func(v *volume) { put(t, v, 99, "db", 99, 0) }, last, 0, "block 99 is empty"},
		{"lost under an unflushed write", func(v *volume) { put(t, v, 5, "db", 5, 0) }, last - 1, 0, "block 5 is empty"},
		{"all lost", func(v *volume) { must(t, v.file.Truncate(0)) }, 1, 0, "block 0 is empty"},
		{"misplaced", func(v *volume) { put(t, v, 8, "db", 9, 3) }, last, 0, "block 8 holds block 9"},
		{"foreign", func(v *volume) { put(t, v, 8, "web", 8, 3) }, last, 0, "block 8 is from another writer"},
		{"one bit", func(v *volume) {
			encode(v.buffer, "db", 0, last-1)
			v.buffer[2000] ^= 1
			_, err := v.file.WriteAt(v.buffer, 0)
			must(t, err)
		}, last, 0, "block 0 is damaged"},
	} {
		v, _ := written(t, last)
		c.change(v)
		found, err := v.verify(c.flushed)
		if found != c.found || (c.problem == "") != (err == nil) || err != nil && !(errors.Is(err, ErrData) && strings.Contains(err.Error(), c.problem)) {
			t.Errorf("%s: found %d, %v; want %d, %q", c.name, found, err, c.found, c.problem)
		}
	}
}

func TestWriteChecksWhatItOverwrites(t *testing.T) {
	v, _ := written(t, lap)
	put(t, v, 6, "db", 6, 0)
	must(t, v.write(lap+1))
	if err := v.write(lap + 2); !errors.Is(err, ErrData) {
		t.Errorf("overwriting a lost block: %v", err)
	}
}

func TestPodsReportToLedger(t *testing.T) {
	l := NewLedger()
	server := httptest.NewServer(l)
	defer server.Close()
	pod := func(name string, generation uint64) *Pod {
		return &Pod{Ledger: server.URL, Name: name, Node: "n1", Generation: generation, Log: io.Discard}
	}
	v, path := written(t, 0)
	for start := 1; start <= 2; start++ {
		ctx, stop := context.WithCancelCause(t.Context())
		ended := make(chan error)
		go func() {
			err := pod("db", 0).Write(ctx, path, 0)
			stop(err)
			ended <- err
		}()
		s, err := l.Wait(ctx, "db", func(s State) bool { return s.Starts == start && s.Flushes > lap/2 })
		stop(nil)
		must(t, errors.Join(err, <-ended))
		if s.Verified != start || s.Node != "n1" || s.Size == 0 || start == 2 && s.Found <= lap/2 {
			t.Fatalf("start %d: %+v", start, s)
		}
	}
	flushed := l.State("db").Flushed
	must(t, pod("clones", flushed).Verify(t.Context(), "db", path, path))
	if s := l.State("clones"); s.Verified != 2 || s.Found < flushed {
		t.Errorf("clones: %+v", s)
	}
	if err := pod("empty", 1).Verify(t.Context(), "db", path+"2", path); !errors.Is(err, ErrData) || len(l.State("empty").Failures) != 1 {
		t.Errorf("a clone without the file: %v, %+v", err, l.State("empty"))
	}
	if err := pod("dir", 0).Write(t.Context(), t.TempDir(), 0); err == nil || len(l.State("dir").IOErrors) != 1 {
		t.Errorf("an I/O error: %v, %+v", err, l.State("dir"))
	}

	// An empty volume is consistent: only the ledger knows that it is wrong.
	must(t, v.file.Truncate(0))
	if err := pod("db", 0).Write(t.Context(), path, 0); !errors.Is(err, ErrData) {
		t.Errorf("writing to an emptied volume: %v", err)
	}
	if _, err := l.Wait(t.Context(), "db", func(State) bool { return true }); !errors.Is(err, ErrData) {
		t.Errorf("waiting after a loss: %v", err)
	}
}

func TestLedgerJudgesReplacedWriter(t *testing.T) {
	flush := func(g uint64) report { return report{Run: "old", Number: int(g), Event: wrote, Generation: g} }
	found := report{Run: "new", Number: 2, Event: verified, Generation: 7}
	for _, c := range []struct {
		name     string
		reports  []report
		failures int
	}{
		{"late report", []report{found, flush(7)}, 0},
		{"repeated report", []report{found, found}, 0},
		{"flush after the verification", []report{found, flush(8)}, 1},
		{"flush during the verification", []report{flush(8), found}, 1},
	} {
		l := NewLedger()
		for _, r := range append([]report{{Run: "old", Number: 1, Event: started}, flush(6), {Run: "new", Number: 1, Event: started}}, c.reports...) {
			l.record(r)
		}
		if s := l.State(""); len(s.Failures) != c.failures || s.Verified != 1 || s.Flushes != 0 {
			t.Errorf("%s: %+v", c.name, s)
		}
	}
}
