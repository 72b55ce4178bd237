package trial_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/chaos/storm/report"
	"github.com/cairnstore/cairn/chaos/storm/trial"
	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/nbd"
	"github.com/cairnstore/cairn/nbd/server"
	"github.com/cairnstore/cairn/proto/status"
)

// faultyDisk is an in-memory disk that occasionally shows the bug named by lie.
type faultyDisk struct {
	lie string

	mu      sync.Mutex // guards the fields below
	data    []byte
	old     []byte // an earlier state, for stale reads
	flushed []byte // what survives a power cut
	rng     *rand.Rand
	count   int
}

func (l *faultyDisk) Size() uint64                          { return uint64(len(l.data)) }
func (l *faultyDisk) ReadOnly() bool                        { return false }
func (l *faultyDisk) Extents(off, n uint64) []volume.Extent { return []volume.Extent{{Len: n}} }
func (l *faultyDisk) List() []string                        { return []string{"v"} }
func (l *faultyDisk) Open(string) (volume.Target, error)    { return l, nil }
func (l *faultyDisk) now(lie string, kind, is volume.OpKind) bool {
	return l.lie == lie && kind == is && l.rng.IntN(200) == 0
}

func (l *faultyDisk) Submit(ops []*volume.Op) {
	for _, op := range ops {
		op.User.(volume.Completer).Complete([]volume.Done{{Op: op, Status: l.do(op)}})
	}
}

func (l *faultyDisk) do(op *volume.Op) status.Kind {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.count++; l.count%1000 == 0 {
		copy(l.old, l.data)
	}
	if op.FUA {
		defer func() { copy(l.flushed[op.Off:], l.data[op.Off:op.Off+op.Len]) }()
	}
	if op.Kind == volume.OpFlush {
		if l.lie != "flushes" {
			copy(l.flushed, l.data)
		}
		return status.OK
	}
	b := l.data[op.Off : op.Off+op.Len]
	switch op.Kind {
	case volume.OpRead:
		if copy(op.Data, b); l.now("old reads", op.Kind, volume.OpRead) {
			copy(op.Data, l.old[op.Off:])
		}
	case volume.OpWrite:
		switch {
		case l.now("lost writes", op.Kind, volume.OpWrite):
		case l.now("torn writes", op.Kind, volume.OpWrite):
			copy(b[:len(b)/2], op.Data)
		case l.now("errors", op.Kind, volume.OpWrite), l.lie == "errors in the cleanup" && bytes.Equal(op.Data, make([]byte, 64<<10)):
			return status.IO
		case l.now("misplaced writes", op.Kind, volume.OpWrite):
			copy(l.data[(op.Off+64<<10)%uint64(len(l.data)-len(b)):], op.Data)
		default:
			copy(b, op.Data)
		}
	default:
		clear(b)
	}
	return status.OK
}

// outcome runs trials until one violates one of the given guarantees, or passes if none are given.
// Each trial is twice as long as the last, to allow for slow machines. A false alarm is never
// retried.
func outcome(t *testing.T, guarantees string, run func(time.Duration) (*report.Report, error)) {
	t.Helper()
	for length := 2 * time.Second; ; length *= 2 {
		r, err := run(length)
		if err != nil {
			t.Fatal(err)
		}
		id := broken(r)
		if id != "" && !strings.Contains(r.Replay, "--overwrite") {
			t.Errorf("the replay %q refuses the data that the failure has left", r.Replay)
		}
		switch {
		case guarantees == "" && r.Verdict == report.Passed, id != "" && strings.Contains(guarantees, id):
			return
		case guarantees == "" && r.Verdict == report.Failed, length > time.Minute:
			t.Fatalf("%s after %v, want %q broken: %s", r.Verdict, length, guarantees, r.Why)
		}
	}
}

func newFaultyDisk(lie string, size int) *faultyDisk {
	return &faultyDisk{lie: lie, data: make([]byte, size), old: make([]byte, size), flushed: make([]byte, size), rng: rand.New(rand.NewPCG(5, 5))}
}

// serverBugs has the guarantees of which each lie violates one.
var serverBugs = map[string]string{"": "", "lost writes": "P1", "old reads": "P1", "torn writes": "P3", "misplaced writes": "P1 P3", "errors": "P7", "errors in the cleanup": "P7"}

// Every bug is detected and attributed to the right guarantee. A correct server passes.
func TestRunDetectsServerBugs(t *testing.T) {
	for lie, guarantees := range serverBugs {
		t.Run(lie, func(t *testing.T) {
			t.Parallel()
			outcome(t, guarantees, func(length time.Duration) (*report.Report, error) {
				sock := filepath.Join(t.TempDir(), "s")
				defer serve(t, newFaultyDisk(lie, 8<<20), sock)()
				return trial.Run(t.Context(), trial.Config{URI: nbd.UnixURI("v", sock), Seed: 3, For: 2 * length, Rate: 3000, Log: io.Discard})
			})
		})
	}
}

var powerCuts = []struct {
	lie   string
	power bool
	want  string // the violated guarantee
}{{"", true, ""}, {"", false, "P1"}, {"flushes", true, "P2"}, {"flushes", false, "P2"}}

// A disk that loses unflushed writes in a power cut passes only with Config.Power. A disk that
// ignores flushes violates durability in both cases.
func TestRunWithPowerCuts(t *testing.T) {
	for _, c := range powerCuts {
		outcome(t, c.want, func(length time.Duration) (*report.Report, error) {
			sock := filepath.Join(t.TempDir(), "s")
			kill, end := cutBySignal(t, newFaultyDisk(c.lie, 4<<20), sock)
			defer end()
			return trial.Run(t.Context(), trial.Config{URI: nbd.UnixURI("v", sock), Seed: 3, For: 2 * length, Gap: length / 4, Rate: 3000, Kill: kill, Power: c.power, Log: io.Discard})
		})
	}
}

// A run that ends before a check has not tested that check's guarantee. Every guarantee has a lie that violates it.
func TestUncheckedGuaranteeIsNotKept(t *testing.T) {
	sock := filepath.Join(t.TempDir(), "s")
	defer serve(t, newFaultyDisk("", 4<<20), sock)()
	r, err := trial.Run(t.Context(), trial.Config{URI: nbd.UnixURI("v", sock), Seed: 3, For: time.Minute, Gap: 100 * time.Millisecond, Kill: "false", Log: io.Discard})
	if err != nil {
		t.Fatal(err)
	}
	controls := slices.Collect(maps.Values(serverBugs))
	for _, c := range powerCuts {
		controls = append(controls, c.want)
	}
	for _, g := range r.Guarantees {
		if g.Verdict != report.Void {
			t.Errorf("%s is %s, although it was never checked", g.ID, g.Verdict)
		}
		if !slices.Contains(controls, g.ID) {
			t.Errorf("%s has no control: add a lie to serverBugs", g.ID)
		}
	}
}

// cutBySignal serves a disk until end is called. The returned kill command cuts its power.
func cutBySignal(t *testing.T, l *faultyDisk, sock string) (kill string, end func()) {
	off := serve(t, l, sock)
	cuts := make(chan os.Signal, 1)
	signal.Notify(cuts, syscall.SIGUSR1)
	var cutter sync.WaitGroup
	cutter.Go(func() {
		for range cuts {
			off()
			copy(l.data, l.flushed)
			off = serve(t, l, sock)
			if err := os.WriteFile(sock+".back", nil, 0o600); err != nil {
				t.Error(err)
			}
		}
		off()
	})
	return fmt.Sprintf("rm -f %[2]s.back; kill -USR1 %[1]d; while [ ! -e %[2]s.back ]; do sleep 0.05; done", os.Getpid(), sock), func() {
		signal.Stop(cuts)
		close(cuts)
		cutter.Wait()
	}
}

func broken(r *report.Report) (id string) {
	for _, p := range r.Guarantees {
		if p.Verdict == report.Failed {
			id = p.ID
		}
	}
	return id
}

// serve serves a disk on a socket until end is called.
func serve(t *testing.T, l *faultyDisk, sock string) (end func()) {
	t.Helper()
	s := server.New(server.Config{Exports: l})
	ln, err := server.ListenUnix(server.Socket{Path: sock})
	if err != nil {
		t.Error(err)
		return func() {}
	}
	go func() { _ = s.Serve(ln) }() // until it is closed
	return func() {
		if err := s.Close(context.Background()); err != nil {
			t.Error(err)
		}
	}
}

// qemu-nbd passes while it is killed repeatedly.
func TestRunPassesQEMUNBD(t *testing.T) {
	testenv.Programs(t, "qemu-nbd", "taskset")
	dir := t.TempDir()
	// Pin it to one CPU, because on Linux a file read can see half of another thread's write.
	serve := `taskset -c $(taskset -pc $$ | grep -o '[0-9]*$') ` + "qemu-nbd --fork --persistent --shared=4 --discard=unmap --cache=writeback --format=raw --export-name=v --socket=" + dir + "/s --pid-file=" + dir + "/pid " + dir + "/disk"
	begin := exec.Command("/bin/sh", "-c", "truncate -s 64M "+dir+"/disk && "+serve)
	if out, err := begin.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	defer func() {
		if out, err := exec.Command("/bin/sh", "-c", "kill $(cat "+dir+"/pid)").CombinedOutput(); err != nil {
			t.Errorf("%v: %s", err, out)
		}
	}()
	outcome(t, "", func(length time.Duration) (*report.Report, error) {
		return trial.Run(t.Context(), trial.Config{URI: "nbd+unix:///v?socket=" + dir + "/s", Seed: 4, For: 2 * length, Gap: length / 2,
			// A killed process holds its lock until the kernel has cleaned it up.
			Kill: "kill -9 $(cat " + dir + "/pid); until rm -f " + dir + "/s; " + serve + "; do sleep 0.05; done", Log: t.Output()})
	})
}
