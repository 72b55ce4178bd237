package bench

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/nbd"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
)

func TestHousekeepingExcludesIdleCPUTime(t *testing.T) {
	const ms = time.Millisecond
	windows := []consumed{{cpu: 510 * ms}, {cpu: 30 * ms, written: 8 << 20}, {cpu: 10 * ms, written: 4096}, {cpu: 900 * ms}}
	got, err := cpuUntilIdle(func() (c consumed, _ error) {
		c, windows = windows[0], windows[1:]
		return c, nil
	})
	if err != nil || got != 520*ms {
		t.Errorf("got %v, %v; want 520ms", got, err)
	}
	if _, err := cpuUntilIdle(func() (consumed, error) { return windows[0], nil }); err == nil {
		t.Error("servers that never become idle are no error")
	}
}

// requestsOf returns the offsets that a job writes, and the kind of its last request.
func requestsOf(t *testing.T, j job, size uint64, d time.Duration, wrap func(side) side) (offsets []uint64, last string) {
	testenv.Programs(t, "fio", "nbdkit")
	dir := filepath.Join(t.TempDir(), "n")
	x, err := startExporters(t.Context(), "nbdkit", dir, []uint64{size}, func(socket, _ string) []string {
		return []string{"nbdkit", "-f", "-U", socket, "--filter=log", "null", fmt.Sprint(size), "logfile=" + dir + "/log"}
	})
	must(t, err)
	_, err = runFio(t.Context(), j, wrap(x), size, d)
	must(t, x.close())
	must(t, err)
	log, err := os.ReadFile(dir + "/log")
	must(t, err)
	for _, m := range regexp.MustCompile(` (Write|Flush) id=\d+ (?:offset=(\w+))?`).FindAllStringSubmatch(string(log), -1) {
		if last = m[1]; last == "Write" {
			offset, err := strconv.ParseUint(m[2], 0, 64)
			must(t, err)
			offsets = append(offsets, offset)
		}
	}
	slices.Sort(offsets)
	return offsets, last
}

func TestLargeWritesTouchEachByteOnceAndEndWithAFlush(t *testing.T) {
	j := jobs[slices.IndexFunc(jobs, func(j job) bool { return strings.HasPrefix(j.name, "64k random write") })]
	j.finalFlush = true
	offsets, last := requestsOf(t, j, 64*64<<10, time.Minute, func(s side) side { return s })
	if n, distinct := len(offsets), len(slices.Compact(offsets)); n != 64 || distinct != 64 || last != "Flush" {
		t.Errorf("%d writes at %d offsets, and a %s at the end", n, distinct, last)
	}
}

func TestSparseSideUsesOneBlockPerStride(t *testing.T) {
	const span = 32 * spanStride
	sparse := func(s side) side { return &sparseSide{s, span} }
	filled, _ := requestsOf(t, fill, span, 0, sparse)
	if filled = slices.Compact(filled); len(filled) != 32 || filled[31] != span-spanStride {
		t.Fatalf("filled %v", filled)
	}
	random, _ := requestsOf(t, job{rw: "randwrite", block: "4k", depth: 32}, span, 0, sparse)
	if len(random) == 0 || slices.ContainsFunc(random, func(at uint64) bool { return !slices.Contains(filled, at) }) {
		t.Errorf("random writes at %v", random)
	}
}

func buildFloor(t *testing.T, dir string) string {
	program := floorProgram(dir + "/cairn")
	if out, err := exec.Command("go", "build", "-o", program, "./floor").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	return program
}

// The floor is a fair baseline only if it does the work: it returns what was written, also from the
// disk, and after a flush all three logs have it.
func TestFloorKeepsThreeReplicas(t *testing.T) {
	const size = 16 << 20
	dir := t.TempDir()
	f, err := startFloor(t.Context(), buildFloor(t, dir), dir+"/f", []uint64{size})
	must(t, err)
	defer func() { must(t, f.close()) }()
	if pids, err := f.pids(); err != nil || len(pids) != replicas {
		t.Errorf("processes: %v, %v", pids, err)
	}
	dev, err := nbdclient.Dial(t.Context(), nbd.UnixURI("v", f.sockets[0]), nil)
	must(t, err)
	want, got, random := make([]byte, size), make([]byte, size), rand.NewChaCha8([32]byte{1})
	for _, w := range [][2]int{{1 << 20, 14 << 20}, {2 << 20, 64 << 10}, {0, 4096}} {
		data := want[w[0]:][:w[1]]
		_, _ = random.Read(data)
		_, err := dev.WriteAt(data, int64(w[0]))
		must(t, err)
	}
	must(t, dev.Flush())
	for i := range replicas {
		log, err := os.ReadFile(fmt.Sprint(f.dir, "/", volumeName, ".", i))
		if err != nil || !bytes.Contains(log, want[:4096]) {
			t.Errorf("log %d lacks the last write (%v)", i, err)
		}
	}
	if _, err := dev.ReadAt(got, 0); err != nil || !bytes.Equal(got, want) {
		t.Errorf("the disk does not hold what was written (%v)", err)
	}
	must(t, dev.Close())
}

func TestFloorDecidesTheVerdict(t *testing.T) {
	v := &volumes{jobs: jobs[:2], others: []string{"null", "floor"}, stalls: []float64{1}}
	at := func(rate float64) [][]sample {
		return [][]sample{{{IOPerS: rate}}, {{IOPerS: 1}}, {{IOPerS: 500}}, {{IOPerS: 100}}}
	}
	v.samples = map[string][][]sample{jobs[0].name: at(95), jobs[1].name: at(75)}
	table := v.result().table()
	if !regexp.MustCompile(`(?s)0.95 +≥ 0.9 +met.*0.75 +≥ 0.9 +missed`).MatchString(table) {
		t.Error(table)
	}
}
