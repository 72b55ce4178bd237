package bench

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

func TestCPUTimeOfProcesses(t *testing.T) {
	if used, err := machines.CPUTime([]int{os.Getpid()}); err != nil || used <= 0 {
		t.Fatalf("this process has used %v: %v", used, err)
	}
	if _, err := machines.CPUTime([]int{os.Getpid(), 1 << 23}); err == nil {
		t.Error("a process that ended is counted as using nothing")
	}
}

func TestMedian(t *testing.T) {
	for _, c := range []struct {
		in   []float64
		want float64
	}{{nil, 0}, {[]float64{3}, 3}, {[]float64{9, 1, 5}, 5}, {[]float64{4, 1, 2, 9}, 3}} {
		if got := median(c.in); got != c.want {
			t.Errorf("median of %v = %v, want %v", c.in, got, c.want)
		}
	}
}

func TestParseFio(t *testing.T) {
	const report = `fio: connected to NBD server
{"jobs":[{"error":%d,"read":{"iops":5,"total_ios":10,"lat_ns":{"max":9000},"clat_ns":{"percentile":{"99.000000":7000}}},
"write":{"iops":3,"total_ios":%d}}]}`
	side, err := parseFio(fmt.Appendf(nil, report, 0, 4), job{rw: "randread"})
	if err != nil || side.IOPS != 5 || side.TotalIOs != 10 || side.Lat.MaxNs != 9000 || side.Clat.Percentile["99.000000"] != 7000 {
		t.Errorf("got %+v, %v", side, err)
	}
	if side, err = parseFio(fmt.Appendf(nil, report, 0, 4), job{rw: "randwrite"}); err != nil || side.IOPS != 3 {
		t.Errorf("got %+v, %v", side, err)
	}
	if side, err = parseFio(fmt.Appendf(nil, report, 0, 4), job{rw: "randrw"}); err != nil || side.IOPS != 8 || side.TotalIOs != 14 || side.p99() != 7000 {
		t.Errorf("got %+v, %v", side, err)
	}
	for _, bad := range []struct{ out, says string }{
		{"fio: connection refused", "no report"},
		{"{]", "cannot be read"},
		{`{"jobs":[]}`, "0 jobs"},
		{fmt.Sprintf(report, 5, 4), "input/output error"},
		{fmt.Sprintf(report, 0, 0), "no I/O"},
	} {
		if _, err := parseFio([]byte(bad.out), job{rw: "randwrite"}); err == nil || !strings.Contains(err.Error(), bad.says) {
			t.Errorf("%.30s: got %v, want %q", bad.out, err, bad.says)
		}
	}
}

// Runs fio against a real qemu-nbd, which must be gone after close.
func TestFioAgainstQemuNBD(t *testing.T) {
	testenv.Programs(t, "fio", "qemu-nbd")
	const size = 8 << 20
	q, err := startExporters(t.Context(), "qemu-nbd", t.TempDir()+"/q", diskSizes(size, jobs), qemuNBD)
	if err != nil {
		t.Fatal(err)
	}
	for _, j := range jobs {
		s, err := runFio(t.Context(), j, q, size, 0)
		if err != nil || s.IOPerS <= 0 || s.P99Us <= 0 || s.ServerCPUUs <= 0 || s.ClientCPUUs <= 0 {
			t.Errorf("%s: %+v, %v", j.name, s, err)
		}
	}
	if err := q.close(); err != nil {
		t.Fatal(err)
	}
	if _, _, err := fio(t.Context(), jobs[0], jobs[0].args(q, size, time.Second)...); err == nil {
		t.Error("fio against a server that is gone is no error")
	}
}

func TestResult(t *testing.T) {
	b := &volumes{cfg: Config{Rounds: 3, Each: time.Second, SizeBytes: 1 << 30}, samples: map[string][][]sample{}, jobs: jobs, others: []string{"ceph"}}
	for _, j := range jobs {
		b.samples[j.name] = [][]sample{
			{{IOPerS: 90}, {IOPerS: 10}, {IOPerS: 110}},
			{{IOPerS: 100}, {IOPerS: 100}, {IOPerS: 100}},
			{{IOPerS: 3}, {IOPerS: 4}, {IOPerS: 5}},
		}
	}
	b.stalls, b.calm = []float64{40, 501, 30}, []float64{2, 1, 3}
	r := b.result()
	if j := r.Jobs[2]; j.Ratio != 0.9 || j.Others[0].Ratio != 0.04 || !j.Met || j.Cairn.IOPerSMin != 10 || j.Cairn.IOPerSMax != 110 {
		t.Errorf("single writes: %+v", j)
	}
	if r.Jobs[1].Met || !r.Jobs[5].Met {
		t.Errorf("0.9 against 3.8 counts as met, or a job without a target as missed: %+v", r.Jobs)
	}
	if r.Kill.LongestWriteMs != 40 || r.Kill.WithoutAKillMs != 2 || r.Kill.Met {
		t.Errorf("one kill of 501 ms: %+v", r.Kill)
	}
	var out bytes.Buffer
	if err := (&Config{Out: &out, JSON: true}).show(r); err != nil {
		t.Fatal(err)
	}
	var again Result
	if err := json.Unmarshal(out.Bytes(), &again); err != nil || again.Jobs[0].Ratio != 0.9 {
		t.Errorf("the JSON does not read back: %v, %s", err, out.String())
	}
	for _, want := range []string{"0.90", "≥ 0.8", "missed", "Ceph, 3 replicas", "longest write 40 ms (each: 40, 501, 30)"} {
		if !strings.Contains(r.table(), want) {
			t.Errorf("the table lacks %q:\n%s", want, r.table())
		}
	}
	t.Logf("\n%s", r.table())
}

// Short runs of the idle and restart benchmarks.
func TestLongIdleAndRestart(t *testing.T) {
	testenv.Long(t)
	testenv.Programs(t, "fio")
	var out bytes.Buffer
	cfg := Config{Bin: testenv.Binary(t), Dir: t.TempDir(), Out: &out, JSON: true, Rounds: 1, Each: 500 * time.Millisecond, SizeBytes: 16 << 20}
	var idle IdleResult
	must(t, RunIdle(t.Context(), IdleConfig{cfg, 2}))
	if must(t, json.Unmarshal(out.Bytes(), &idle)); idle.EmptyPercent <= 0 || idle.GatewayPercent <= 0 || idle.OtherPercent <= 0 {
		t.Errorf("%+v", idle)
	}
	out.Reset()
	var r RestartResult
	must(t, RunRestart(t.Context(), cfg, nil))
	if must(t, json.Unmarshal(out.Bytes(), &r)); len(r.Restarts) != 2 {
		t.Fatalf("%+v", r)
	}
	for _, x := range r.Restarts {
		if len(x.StagesMs) != len(restartStages) || x.TotalMs <= 0 {
			t.Errorf("%+v", x)
		}
	}
}

// A short run of the main benchmark, with five sides, several disks and a kill. It must leave
// nothing behind.
func TestLongRun(t *testing.T) {
	testenv.Long(t)
	testenv.Programs(t, "fio", "qemu-nbd", "nbdkit")
	bin := testenv.Binary(t)
	dir := t.TempDir()
	var out, talk bytes.Buffer
	cfg := Config{Bin: bin, Dir: dir, Out: &out, Talk: &talk, JSON: true, Rounds: 1, Each: 300 * time.Millisecond, SizeBytes: 64 << 20}
	if err := Run(t.Context(), VolumesConfig{Config: cfg, Beside: []string{"degraded", "mirror", "null"}, Only: "4 disks"}); err != nil {
		t.Fatalf("%v\n%s", err, talk.String())
	}
	var r Result
	if err := json.Unmarshal(out.Bytes(), &r); err != nil {
		t.Fatal(err)
	}
	if len(r.Jobs) != 1 || len(r.Kill.EachMs) != 1 || r.Kill.LongestWriteMs <= 0 {
		t.Errorf("%+v", r)
	}
	for _, j := range r.Jobs {
		if j.Ratio <= 0 || j.Cairn.ServerCPUUs <= 0 || j.Reference.ServerCPUUs <= 0 || len(j.Others) != 3 || j.Others[0].Ratio <= 0 || j.Others[1].Ratio <= 0 || j.Others[2].Ratio <= 0 {
			t.Errorf("%+v", j)
		}
	}
	left, err := os.ReadDir(dir)
	if err != nil || len(left) > 0 {
		t.Errorf("left behind: %v (%v)", left, err)
	}
}

// Each side runs before each other side equally often, and each is first in some round.
func TestOrderFavoursNoSide(t *testing.T) {
	for sides := 2; sides <= 8; sides++ {
		before, first := map[[2]int]int{}, map[int]bool{}
		for round := range 2 * sides {
			ks := order(sides, round)
			first[ks[0]] = true
			for i, a := range ks {
				for _, b := range ks[i+1:] {
					before[[2]int{a, b}]++
				}
			}
		}
		for pair, n := range before {
			if n != sides || len(first) != sides {
				t.Errorf("of %d sides %d are first, and %d goes before %d in %d rounds of %d", sides, len(first), pair[0], pair[1], n, 2*sides)
			}
		}
	}
}
