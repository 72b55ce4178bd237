package bench

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"math"
	"os"
	"os/exec"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/ids"
)

// budget is a line of testdata/budget.txt.
type budget struct {
	operation                                 string
	instructions, allocations, calls, wakeUps float64
}

func must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

func budgets(t *testing.T) (all []budget) {
	text, err := os.ReadFile("testdata/budget.txt")
	must(t, err)
	for line := range strings.Lines(string(text)) {
		if line[0] != '#' {
			var b budget
			_, err := fmt.Sscan(line, &b.operation, &b.instructions, &b.allocations, &b.calls, &b.wakeUps)
			must(t, err)
			all = append(all, b)
		}
	}
	return all
}

func (b budget) hold(t *testing.T, what string, got, most float64) {
	t.Helper()
	if t.Logf("%s: %.1f %s, of %g", b.operation, got, what, most); got > most {
		t.Errorf("a %s takes %.1f %s, and its budget is %g", b.operation, got, what, most)
	}
}

func TestBudgetOfAllocations(t *testing.T) {
	c := newCores(t)
	for _, b := range budgets(t) {
		b.hold(t, "allocations", testing.AllocsPerRun(100, func() { c.do(b.operation) }), b.allocations)
	}
}

// Instructions are counted by single-stepping, because VMs have no hardware counter for them.
func TestLongBudgetOfInstructions(t *testing.T) {
	testenv.Long(t)
	runtime.LockOSThread() // ptrace works between threads
	defer runtime.UnlockOSThread()
	if os.Getenv(steppedEnv) != "" {
		beStepped(t)
	}
	child := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
	child.Env, child.Stderr = append(os.Environ(), steppedEnv+"=1", "GOGC=off", "GODEBUG=asyncpreemptoff=1"), os.Stderr
	out, err := child.StdoutPipe()
	must(t, err, child.Start())
	var tid int
	_, err = fmt.Fscan(bufio.NewReader(out), &tid)
	defer func() {
		must(t, child.Process.Kill())
		_, _ = unix.Wait4(tid, nil, unix.WALL, nil) // the tracer must reap the thread, unless it has already exited
		_ = child.Wait()                            // it was killed
	}()
	must(t, err)
	stopped := func() syscall.Signal {
		var s unix.WaitStatus
		for {
			if _, err := unix.Wait4(tid, &s, unix.WALL, nil); !errors.Is(err, unix.EINTR) {
				must(t, err)
				if !s.Stopped() {
					t.Fatalf("the thread that is stepped has ended: %#x", s)
				}
				return s.StopSignal()
			}
		}
	}
	for _, b := range budgets(t) {
		for stopped() != mark {
			must(t, unix.PtraceCont(tid, 0))
		}
		var count ownInstructions
		for must(t, unix.PtraceSingleStep(tid)); stopped() != mark; must(t, unix.PtraceSingleStep(tid)) {
			var regs unix.PtraceRegs
			must(t, unix.PtraceGetRegs(tid, &regs))
			count.step(uintptr(regs.PC()))
		}
		must(t, unix.PtraceCont(tid, 0))
		if count.n == 0 {
			t.Fatal("no instruction was counted")
		}
		b.hold(t, "instructions", float64(count.n), b.instructions)
	}
}

// ownInstructions counts the instructions of cairn's functions. Every 10 ms, Go preempts the slow stepped
// thread in a function's prologue, and then starts that function again. Such false starts are not counted,
// because their number depends on the machine's load.
type ownInstructions struct {
	n, nAtEntry int
	entry       uintptr // of the function that was called last
	preempted   bool
}

func (c *ownInstructions) step(pc uintptr) {
	f := runtime.FuncForPC(pc) // the child is the same binary, at the same addresses
	if f == nil || c.preempted && pc != c.entry {
		return
	}
	name := runtime.FuncForPC(f.Entry()).Name() // not that of an inlined function
	switch {
	case strings.HasPrefix(name, "runtime.morestack"):
		c.n, c.preempted = c.nAtEntry, true
	case pc == f.Entry():
		c.entry, c.nAtEntry, c.preempted = pc, c.n, false
	}
	if strings.Contains(name, "cairnstore/cairn/") && !strings.HasSuffix(name, ".fusedBlockSum") { // other CPUs use hash/crc32
		c.n++
	}
}

const (
	steppedEnv = "CAIRN_STEPPED"
	mark       = unix.SIGWINCH // stops the traced thread before and after each operation
)

// beStepped warms up each operation and then runs it once between two marks.
func beStepped(t *testing.T) {
	c := newCores(t)
	if _, _, errno := unix.RawSyscall(unix.SYS_PTRACE, unix.PTRACE_TRACEME, 0, 0); errno != 0 {
		t.Fatal(errno)
	}
	fmt.Println(unix.Gettid())
	for _, b := range budgets(t) {
		for range 100 {
			c.do(b.operation)
		}
		must(t, unix.Tgkill(os.Getpid(), unix.Gettid(), mark))
		c.do(b.operation)
		must(t, unix.Tgkill(os.Getpid(), unix.Gettid(), mark))
	}
	time.Sleep(time.Hour) // until it is killed
}

// Allowance per second for three hosts' timers and Go's sysmon thread. A busy machine takes longer,
// and so is allowed more.
const (
	timedCalls   = 500
	timedWakeUps = 4000
)

// Noise only increases a count, so the best of many batches is used.
func TestBudgetOfSystemCalls(t *testing.T) {
	const size, batch, batches = 64 << 20, 200, 50
	s, err := startCairn(t.Context(), Config{Bin: testenv.Binary(t)}, t.TempDir(), twin{}, size)
	must(t, err)
	defer func() { must(t, s.close()) }()
	c, err := nbdclient.Dial(t.Context(), s.uris[0], nil)
	must(t, err)
	defer func() { must(t, c.Close()) }()
	block := slices.Clone(someBlock)
	for _, b := range budgets(t) {
		calls, wakeUps := math.Inf(1), math.Inf(1)
		for try := 0; try < 3 || try < batches && (calls > b.calls || wakeUps > b.wakeUps); try++ {
			began := time.Now()
			calls0, wakeUps0 := hostCounts(t, s)
			for i := range int64(batch) {
				if b.operation == "read" {
					_, err = c.ReadAt(block, i*ids.BlockSize)
				} else if _, err = c.WriteAt(block, i*ids.BlockSize); b.operation == "write+flush" {
					err = cmp.Or(err, c.Flush())
				}
				must(t, err)
			}
			calls1, wakeUps1 := hostCounts(t, s)
			took := time.Since(began).Seconds()
			calls, wakeUps = min(calls, (calls1-calls0-timedCalls*took)/batch), min(wakeUps, (wakeUps1-wakeUps0-timedWakeUps*took)/batch)
		}
		b.hold(t, "calls", calls, b.calls)
		b.hold(t, "wake-ups", max(wakeUps, 0), b.wakeUps)
	}
}

// hostCounts returns the read and write system calls of all hosts so far, and how often their
// threads have slept.
func hostCounts(t *testing.T, s *cairnSide) (calls, wakeUps float64) {
	sum := func(file string, line *regexp.Regexp) (n float64) {
		text, _ := os.ReadFile(file) // an exited thread is not counted
		for _, m := range line.FindAllSubmatch(text, -1) {
			v, err := strconv.ParseFloat(string(m[1]), 64)
			must(t, err)
			n += v
		}
		return n
	}
	for _, host := range s.Names("host") {
		pid, err := s.Pid(host)
		must(t, err)
		calls += sum(fmt.Sprintf("/proc/%d/io", pid), callsLine)
		for _, tid := range threadsOf(pid) {
			wakeUps += sum(fmt.Sprintf("/proc/%d/task/%s/status", pid, tid), sleepsLine)
		}
	}
	if calls == 0 || wakeUps == 0 {
		testenv.Missing(t, "a kernel with per-process I/O accounting")
	}
	return calls, wakeUps
}

var (
	callsLine  = regexp.MustCompile(`(?m)^sysc[rw]: (\d+)`)
	sleepsLine = regexp.MustCompile(`(?m)^voluntary_ctxt_switches:\s+(\d+)`)
)

func threadsOf(pid int) (tids []string) {
	tasks, _ := os.ReadDir(fmt.Sprintf("/proc/%d/task", pid)) // an exited process has none
	for _, t := range tasks {
		tids = append(tids, t.Name())
	}
	return tids
}
