package bench

import (
	"bufio"
	"encoding/json"
	"io"
	"maps"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

func TestIndexCachesFollowThePlacement(t *testing.T) {
	stores := []cluster.Store{{ID: "aa11", Path: "a"}, {ID: "bb22", Path: "b"}, {ID: "cc33", Path: "unused"}}
	caches, share := indexCaches(stores, map[string]uint64{"aa": 9000 * spanStride, "bb": 27000 * spanStride})
	want := map[string]uint64{"a": 1000 * indexPageBytes, "b": 3000 * indexPageBytes, "unused": minIndexCache}
	if !maps.Equal(caches, want) || share != 1.0/9 {
		t.Errorf("got %v and a share of %v", caches, share)
	}
	if _, share := indexCaches(stores, map[string]uint64{"aa": spanStride}); share != 1 {
		t.Errorf("an index that fits in the smallest cache has a share of %v", share)
	}
}

func TestParsePgbench(t *testing.T) {
	const report, log = "latency average = 2 ms\ntps = 512.5 (without initial connection time)\n", "0 1 3000 0 17 5\n1 1 1000 0 17 9\n"
	if x, err := parsePgbench(report, log); err != nil || x != (sample{IOPerS: 512.5, IOs: 2, P99Us: 3000}) {
		t.Errorf("got %+v, %v", x, err)
	}
	for _, bad := range [][2]string{{report, ""}, {"aborted", log}, {report, "0 1 failed 0 17 5\n"}} {
		if _, err := parsePgbench(bad[0], bad[1]); err == nil {
			t.Errorf("%q is no error", bad)
		}
	}
}

func TestProductionMeanLeavesOutPgbench(t *testing.T) {
	p := &production{jobs: []job{{name: "a"}, {name: "b"}, {name: "pgbench", disk: postgresDisk}}, sides: []*contender{{}, {about: productionSide{Name: "floor"}}}}
	against := func(rate float64) [][]sample {
		return [][]sample{{{IOPerS: 100, ServerCPUUs: 30}}, {{IOPerS: rate, ServerCPUUs: 10}}}
	}
	r := p.result(map[string][][]sample{"a": against(100), "b": against(400), "pgbench": against(1)}, 0)
	if math.Abs(r.Sides[1].MeanRatio-0.5) > 1e-9 || !regexp.MustCompile(`floor +400 .* 0.25 +3.00`).MatchString(r.table()) {
		t.Error(r.table())
	}
}

func TestCaseRatios(t *testing.T) {
	d := &deployment{cairnSide: &cairnSide{name: "old"}}
	r := benchCase{}.result([]*caseRun{{deployment: d, rounds: []contrast{{3, 1}}}, {deployment: d, rounds: []contrast{{12, 2}}}})
	if want := (caseFigures{Name: "old", With: 12, Without: 2, Ratio: 6, BuildRatio: 0.25}); r.Builds[1] != want {
		t.Errorf("got %+v, want %+v", r.Builds[1], want)
	}
}

func TestCaseTargets(t *testing.T) {
	runs := []*caseRun{{deployment: &deployment{cairnSide: &cairnSide{}}, rounds: []contrast{{3, 2}}}}
	for want, c := range map[string]benchCase{"≥ 1: met": {least: 1}, "≥ 2: missed": {least: 2}, "≤ 1: missed": {most: 1}, "≤ 2: met": {most: 2}} {
		if table := (&casesResult{Cases: []caseResult{c.result(runs)}}).table(); !strings.Contains(table, want) {
			t.Errorf("%q lacks %q", table, want)
		}
	}
}

func TestTestbedBenchmarksRefuseBadOptions(t *testing.T) {
	t.Setenv("PATH", t.TempDir())
	builds := func(sizeBytes uint64, programs ...string) error {
		cfg := Config{SizeBytes: sizeBytes}
		must(t, cfg.defaults())
		_, err := cfg.builds(programs)
		return err
	}
	for want, err := range map[string]error{
		"--disks must":          RunProduction(t.Context(), ProductionConfig{}),
		"no workload":           RunProduction(t.Context(), ProductionConfig{Disks: 1, Only: "8k"}),
		"apt-get install fio":   RunProduction(t.Context(), ProductionConfig{Disks: 1, Only: "4k"}),
		"choose from neighbour": RunCases(t.Context(), Config{}, []string{"kill", "typo"}, nil),
		"from 640 MiB to":       RunIndex(t.Context(), Config{SizeBytes: 16 << 20}),
		"--size a multiple":     builds(4096),
		"compare with missing":  builds(0, "missing"),
	} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

// shortRun returns the command for a short benchmark on a testbed, and the directory of its devices.
// Flags after the two words of the command override the defaults.
func shortRun(t *testing.T, program string, args ...string) (cmd *exec.Cmd, dir string) {
	dir = t.TempDir()
	return exec.CommandContext(t.Context(), program, slices.Insert(args, 2, "--dir", dir, "--rounds=1", "--each=200ms", "--size=32M", "-o", "json")...), dir
}

func needTestbed(t *testing.T) {
	testenv.Long(t)
	testenv.Root(t)
	testenv.Programs(t, "fio", "mkfs.ext4", "nbdfuse", "/usr/lib/postgresql", "/dev/loop-control", "/dev/net/tun", "/dev/fuse")
}

// devicesIn counts the loop devices whose files are in dir.
func devicesIn(dir string) (n int) {
	files, _ := filepath.Glob("/sys/block/loop*/loop/backing_file")
	for _, file := range files {
		if path, _ := os.ReadFile(file); strings.Contains(string(path), filepath.Base(filepath.Dir(dir))) { // it may just have been detached
			n++
		}
	}
	return n
}

// awaitCleanup also covers processes and mounts, which would keep devices attached.
func awaitCleanup(t *testing.T, dir string) {
	must(t, machines.Wait{}.UntilTrue(t.Context(), "all loop devices are detached", func() bool { return devicesIn(dir) == 0 }))
	if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
		t.Errorf("left behind: %v (%v)", left, err)
	}
}

func finishShortRun(t *testing.T, into result, program string, args ...string) {
	cmd, dir := shortRun(t, program, args...)
	cmd.Stderr = t.Output()
	out, err := cmd.Output()
	must(t, err)
	must(t, json.Unmarshal(out, into))
	t.Log("\n" + into.table())
	awaitCleanup(t, dir)
}

func binaryWithFloor(t *testing.T) string {
	program := filepath.Join(filepath.Dir(buildFloor(t, t.TempDir())), "cairn")
	must(t, exec.Command("cp", testenv.Binary(t), program).Run())
	return program
}

func TestLongProduction(t *testing.T) {
	needTestbed(t)
	program := binaryWithFloor(t)
	var r productionResult
	finishShortRun(t, &r, program, "bench", "production", program, "--disks=2")
	if len(r.Sides) != 3 || len(r.Jobs) != len(productionJobs) || r.Sides[0].IndexCached > 0.25 || r.Sides[0].SharedStores == 0 {
		t.Fatalf("%+v", r)
	}
	for _, j := range r.Jobs {
		if misses := j.Sides[0].IndexMisses; strings.Contains(j.Name, "4k random read") && misses < 0.5 {
			t.Errorf("%s: only %.2f index misses per read", j.Name, misses)
		}
		for k, f := range j.Sides {
			if f.Ratio <= 0 || f.CPURatio <= 0 || f.P99Us <= 0 || f.Neighbour.PerSecond <= 0 || strings.Contains(j.Name, "read") && f.ReadKiB == 0 {
				t.Errorf("%s on %s: %#v", j.Name, r.Sides[k].Name, f)
			}
		}
	}
}

func TestLongProductionCleansUpAfterSignal(t *testing.T) {
	needTestbed(t)
	for _, signal := range []syscall.Signal{syscall.SIGINT, syscall.SIGKILL} {
		cmd, dir := shortRun(t, testenv.Binary(t), "bench", "production", "--only=pgbench", "--disks=1")
		cmd.Args = append(cmd.Args, "--each=1h")
		progress, err := cmd.StderrPipe()
		must(t, err)
		must(t, cmd.Start())
		for lines := bufio.NewScanner(progress); lines.Scan() && !strings.HasPrefix(lines.Text(), "round 1"); {
			t.Log(lines.Text())
		}
		if devicesIn(dir) == 0 {
			t.Error("the benchmark has no devices")
		}
		must(t, cmd.Process.Signal(signal))
		rest, err := io.ReadAll(progress)
		must(t, err)
		if err := cmd.Wait(); err == nil || signal == syscall.SIGINT && !strings.Contains(string(rest), "interrupted") {
			t.Errorf("%v: %v: %s", signal, err, rest)
		}
		awaitCleanup(t, dir)
	}
}

func TestLongCases(t *testing.T) {
	needTestbed(t)
	testenv.Programs(t, "qemu-nbd", "qemu-img")
	program := binaryWithFloor(t)
	for _, c := range benchCases {
		t.Run(c.name, func(t *testing.T) {
			var r casesResult
			finishShortRun(t, &r, program, "bench", "cases", "--only", c.name)
			if len(r.Cases) != 1 || r.Cases[0].Builds[0].Ratio <= 0 {
				t.Errorf("%+v", r)
			}
		})
	}
}
