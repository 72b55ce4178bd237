package chaos_test

import (
	"bufio"
	"bytes"
	"encoding/xml"
	"errors"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/chaos/storm/report"
	"github.com/cairnstore/cairn/chaos/storm/scenario"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	"github.com/cairnstore/cairn/internal/linux"
)

// runChaos runs `cairn chaos run` and returns its result and report.
func runChaos(t *testing.T, args ...string) (r testkit.Result, rep *report.Report) {
	t.Helper()
	testenv.Root(t)
	name := filepath.Join(t.TempDir(), "r")
	cmd := exec.CommandContext(t.Context(), testkit.Binary(t), append([]string{"chaos", "run", "--report", name, "--out", name + "-history.json"}, args...)...)
	var out, errs bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &errs
	if err := cmd.Run(); err != nil && cmd.ProcessState == nil {
		t.Fatal(err)
	}
	rep, err := report.Read(name + ".json")
	if err != nil {
		t.Fatal(err)
	}
	return testkit.Result{Out: out.String(), Err: errs.String(), Status: cmd.ProcessState.ExitCode()}, rep
}

// A run with faults passes and prints a replayable script that names each target.
func TestChaosRun(t *testing.T) {
	t.Parallel()
	script := filepath.Join(t.TempDir(), "faults.txt")
	write := func(text string) {
		if err := os.WriteFile(script, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("at 100ms kill host-1\nat 200ms pause meta leader 100ms\nat 300ms hold host 500ms\n")
	r, rep := runChaos(t, "--seed", "3", "--script", script)
	if r.Status != testkit.ExitOK || !strings.Contains(r.Out, "\n# passed: 3 faults, ") {
		t.Fatalf("status %d: %s\n%s", r.Status, r.Out, r.Err)
	}
	again, err := scenario.Parse("saved", r.Out)
	if err != nil || len(again.Script.Rules) != 3 || !strings.Contains(r.Out, "at 100ms kill host-1\n") || !strings.Contains(r.Out, "at 200ms pause meta-") {
		t.Errorf("the run does not repeat: %v, %v\n%s", again, err, r.Out)
	}
	if rep == nil || rep.Verdict != report.Passed || rep.Faults != 3 {
		t.Errorf("the report is %+v", rep)
	}
	for text, says := range map[string]string{
		"every 3s kill cat\n":             "the cluster has no cat",
		"# ?\nhosts 3\nload tea\n":        `faults.txt, line 3, "load tea": the loads are blocks`,
		"at 3s upgrade host\n":            "pass its binary with --other",
		"at 1s cut host 1s host-9\n":      "the cluster has no host-9",
		"load protocol\nthen wipe host\n": "run them separately",
		"play crashes\nload blocks":       "cannot have its own faults or loads",
	} {
		write(text)
		if r, _ := runChaos(t, script); r.Status != testkit.ExitUsage || !strings.Contains(r.Err, says) || strings.Count(r.Err, "\n") > 1 {
			t.Errorf("%q: status %d: %s", text, r.Status, r.Err)
		}
	}
	if r, _ := runChaos(t, "teatime"); r.Status != testkit.ExitFailed || !strings.Contains(r.Err, "cairn chaos ls") {
		t.Errorf("status %d: %s", r.Status, r.Err)
	}
}

// Each load runs under faults, and the guarantees that it checks count as tested.
func TestLongChaosRunEveryLoad(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	for name, text := range map[string]string{
		"lifecycle": "volume 128M 3 encrypted; load lifecycle; then kill host-2; then unplug all; check P2 P10",
		"fill":      "hosts 1; metas 1; load fill; at 4s slow host-1 1s 1ms",
		"protocol":  "load protocol; then kill host-2; then unplug host-3; check P4",
		"vms":       "load vms; then kill meta leader; then hold host-3 2s; check P9",
		"one copy":  "hosts 2; volume 128M 1; then move host-2; then unplug host-1; check P2",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			if name == "vms" {
				testkit.NeedQEMU(t)
			}
			file := filepath.Join(t.TempDir(), "loads.txt")
			if err := os.WriteFile(file, []byte("load blocks 1000\n"+strings.ReplaceAll(text, ";", "\n")), 0o600); err != nil {
				t.Fatal(err)
			}
			if r, _ := runChaos(t, file); r.Status != testkit.ExitOK {
				t.Fatalf("status %d: %s\n%s", r.Status, r.Out, r.Err)
			}
		})
	}
}

// diskPrograms are needed by a run that breaks system disks.
var diskPrograms = []string{"nft", "nbdfuse", "losetup", "mkfs.ext4", "/dev/fuse", "/dev/loop-control"}

// The built-in scenarios with disks or limits of their own pass.
func TestLongChaosRunDiskScenarios(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	testenv.Programs(t, diskPrograms...)
	for _, name := range []string{"system-disk", "used-disks", "descriptors"} {
		if r, _ := runChaos(t, name); r.Status != testkit.ExitOK {
			t.Errorf("%s: status %d: %s\n%s", name, r.Status, r.Out, r.Err)
		}
	}
}

// Every kind of fault takes effect and is undone, and the cluster keeps every guarantee. The report
// renders in all formats.
func TestLongChaosRunEveryFault(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	testenv.Programs(t, diskPrograms...)
	r, rep := runChaos(t, "testdata/every-fault.txt", "--other", testkit.Binary(t))
	if r.Status != testkit.ExitOK || rep == nil {
		t.Fatalf("status %d: %s\n%s", r.Status, r.Out, r.Err)
	}
	done, err := scenario.Parse("saved", r.Out)
	if err != nil {
		t.Fatal(err)
	}
	for _, u := range fault.Usages() {
		if !slices.ContainsFunc(done.Script.Rules, func(r fault.Rule) bool { return r.Do == u.Verb }) {
			t.Errorf("%s had no effect:\n%s", u.Verb, r.Out)
		}
	}
	if rep.PowerCuts != 1 || rep.Guarantee("P4").Tested < 2 {
		t.Errorf("the report counts %d power cuts and %+v", rep.PowerCuts, rep.Guarantee("P4"))
	}
	unit, err := rep.JUnit()
	var suite struct {
		Tests int `xml:"tests,attr"`
	}
	if err := xml.Unmarshal(unit, &suite); err != nil || suite.Tests != 11 {
		t.Errorf("%d tests, %v", suite.Tests, err)
	}
	if page, perr := rep.HTML(); err != nil || perr != nil || bytes.Contains(page, []byte("src=")) {
		t.Errorf("the page needs more than itself: %v, %v", err, perr)
	}
}

// processesWith returns the command lines of the processes whose environment contains variable.
func processesWith(t *testing.T, variable string) (out []string) {
	t.Helper()
	all, err := filepath.Glob("/proc/[0-9]*")
	if err != nil {
		t.Fatal(err)
	}
	for _, dir := range all {
		if env, _ := os.ReadFile(dir + "/environ"); bytes.Contains(env, []byte(variable+"\x00")) { // empty if the process has exited
			args, _ := os.ReadFile(dir + "/cmdline")
			out = append(out, strings.ReplaceAll(string(args), "\x00", " "))
		}
	}
	return out
}

// lockIsHeld detects a run that is still exiting: a process loses its environment before its files
// are closed.
func lockIsHeld(file string) bool {
	f, err := linux.LockFile(file)
	return err != nil || f.Close() != nil
}

// A run that is interrupted or killed at any moment leaves no process, and therefore no mount or
// network. The next run removes the files of a killed one.
func TestLongChaosRunCleansUpAfterKill(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	testenv.Root(t)
	tmp := t.TempDir()
	runs := func() (locked []string) { // a directory without a lock is empty, and is removed after a minute
		locked, err := filepath.Glob(filepath.Join(tmp, "*", "lock"))
		if err != nil {
			t.Fatal(err)
		}
		return locked
	}
	for i := range testenv.Rounds(t, 3, 100) {
		sig, after := []syscall.Signal{syscall.SIGKILL, syscall.SIGINT, syscall.SIGTERM}[i%3], rand.N(3*time.Second)
		before := runs()
		cmd := exec.Command(testkit.Binary(t), "chaos", "run", "testdata/all-at-once.txt", "--report", "", "--seed", strconv.Itoa(i))
		cmd.Env = append(os.Environ(), "TMPDIR="+tmp)
		out, err := cmd.StdoutPipe()
		if err == nil {
			err = cmd.Start()
		}
		underFaults := i%2 == 1 // otherwise the delay counts from the start of the process
		if err == nil && underFaults {
			for lines := bufio.NewScanner(out); lines.Scan() && !strings.HasPrefix(lines.Text(), "at "); {
			}
		}
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(after) // chooses the moment of the signal
		if err := cmd.Process.Signal(sig); err != nil {
			t.Fatal(err)
		}
		_ = cmd.Wait() // ended by the signal
		for end := time.Now().Add(testkit.Timeout); len(processesWith(t, "TMPDIR="+tmp)) > 0 || slices.ContainsFunc(runs(), lockIsHeld); time.Sleep(20 * time.Millisecond) {
			if time.Now().After(end) {
				t.Fatalf("%v after %v leaves %q", sig, after, processesWith(t, "TMPDIR="+tmp))
			}
		}
		if mounts, err := os.ReadFile("/proc/self/mounts"); err != nil || bytes.Contains(mounts, []byte(tmp)) {
			t.Fatalf("%v after %v leaves mounts: %v\n%s", sig, after, err, mounts)
		}
		for _, lock := range runs() {
			old := slices.Contains(before, lock)
			if old && underFaults || !old && sig != syscall.SIGKILL {
				t.Fatalf("%v after %v leaves %s; of an earlier run: %v", sig, after, filepath.Dir(lock), old)
			}
		}
	}
}

// The reports of continued runs add up, even after one was killed during a fault. Replaying a round
// by its number injects the same faults.
func TestLongChaosRunContinueAndReplay(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	dir, file := filepath.Join(t.TempDir(), "d"), filepath.Join(t.TempDir(), "short.txt")
	if err := os.WriteFile(file, []byte("hosts 4\nat 100ms..900ms full host 1s\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	slice := func(args ...string) string {
		t.Helper()
		r, _ := runChaos(t, append([]string{file, "--seed", "5"}, args...)...)
		if r.Status != testkit.ExitOK {
			t.Fatalf("%v: status %d: %s\n%s", args, r.Status, r.Out, r.Err)
		}
		return r.Out
	}
	slice("--continue", dir)

	killed := exec.Command(testkit.Binary(t), "chaos", "run", file, "--seed", "5", "--for", "1h", "--continue", dir)
	killed.Env = append(os.Environ(), "KILLED="+dir)
	out, err := killed.StdoutPipe()
	if err == nil {
		err = killed.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	for lines := bufio.NewScanner(out); lines.Scan() && !strings.Contains(lines.Text(), " full host-"); {
	}
	beside, _ := runChaos(t, file, "--continue", dir)
	_, _ = killed.Process.Kill(), killed.Wait() // it was killed
	if beside.Status == testkit.ExitOK || !strings.Contains(beside.Err, "another slice") {
		t.Errorf("a second slice at once: status %d: %s", beside.Status, beside.Err)
	}
	for len(processesWith(t, "KILLED="+dir)) > 0 || lockIsHeld(filepath.Join(dir, "lock")) {
		time.Sleep(20 * time.Millisecond)
	}

	slice("--continue", dir)
	rep, err := report.Read(filepath.Join(dir, "report.json"))
	if err != nil || rep == nil || len(rep.Rounds) < 2 || rep.Faults != len(rep.Rounds) || rep.Operations <= rep.Rounds[len(rep.Rounds)-1].Operations {
		t.Fatalf("%+v, %v", rep, err)
	}
	last := rep.Rounds[len(rep.Rounds)-1]
	if again := slice("--round", strconv.Itoa(last.Number)); !strings.Contains(again, last.Events[0].Line+"\n") {
		t.Errorf("round %d had %q, and again:\n%s", last.Number, last.Events[0].Line, again)
	}
}

// An existing cluster, here in a lab, survives every fault that can be injected remotely and
// retains nothing from the run. No fault is injected unless every machine consents.
func TestLongChaosRunOnExistingCluster(t *testing.T) {
	testenv.Long(t)
	// Not parallel: its lab runs many daemons that must meet their deadlines.
	testenv.Root(t)
	testenv.Programs(t, "nft")
	dir := t.TempDir()
	lab := exec.Command(testkit.Binary(t), "net", "lab", "up", "--dir", dir, "--hosts", "3")
	lab.Stderr = t.Output()
	out, err := lab.StdoutPipe()
	if err == nil {
		err = lab.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := errors.Join(lab.Process.Signal(syscall.SIGTERM), lab.Wait()); err != nil {
			t.Error(err)
		}
	}()
	if line, err := bufio.NewReader(out).ReadString('\n'); err != nil {
		t.Fatalf("no lab: %q, %v", line, err)
	}
	on := func(host string, args ...string) string {
		t.Helper()
		out, err := exec.Command(testkit.Binary(t), append([]string{"net", "lab", "exec", "--dir", dir, host, "cairn"}, args...)...).CombinedOutput()
		if err != nil {
			t.Fatalf("%v: %v: %s", args, err, out)
		}
		return string(out)
	}
	on("host-2", "chaos", "allow", "--end")
	machines := []string{"--machines", "host-1,host-2,host-3", "--via", testkit.Binary(t) + " net lab exec --dir " + dir}
	for name, says := range map[string]string{
		"crashes":   "host-2: this machine does not allow fault injection",
		"power-cut": "needs a cluster that the run starts itself",
	} {
		if r, _ := runChaos(t, append(machines, name)...); r.Status == testkit.ExitOK || r.Out != "" || !strings.Contains(r.Err, says) {
			t.Errorf("%s: status %d: %s%s", name, r.Status, r.Out, r.Err)
		}
	}
	on("host-2", "chaos", "allow", "--for", "1h")
	if r, _ := runChaos(t, "testdata/elsewhere.txt", "--lab", dir); r.Status != testkit.ExitOK {
		t.Fatalf("status %d: %s\n%s", r.Status, r.Out, r.Err)
	}
	if list := on("host-1", "volume", "ls"); strings.Contains(list, "chaos-") {
		t.Errorf("volumes are left:\n%s", list)
	}
}
