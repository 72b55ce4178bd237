package trial_test

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/report"
	"github.com/cairnstore/cairn/chaos/trial"
	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/nbd"
	"github.com/cairnstore/cairn/nbd/server"
	"github.com/cairnstore/cairn/proto/status"
)

// liar is a disk in memory that does wrong what its lie says, seldom.
type liar struct {
	lie string

	mu      sync.Mutex // guards the fields below
	data    []byte
	old     []byte // as of some time ago
	flushed []byte // what a power cut leaves
	rng     *rand.Rand
	count   int
}

func (l *liar) Size() uint64                          { return uint64(len(l.data)) }
func (l *liar) ReadOnly() bool                        { return false }
func (l *liar) Extents(off, n uint64) []volume.Extent { return []volume.Extent{{Len: n}} }
func (l *liar) List() []string                        { return []string{"v"} }
func (l *liar) Open(string) (volume.Target, error)    { return l, nil }
func (l *liar) now(lie string, kind, is volume.OpKind) bool {
	return l.lie == lie && kind == is && l.rng.IntN(200) == 0
}

func (l *liar) Submit(ops []*volume.Op) {
	for _, op := range ops {
		op.User.(volume.Completer).Complete([]volume.Done{{Op: op, Status: l.do(op)}})
	}
}

func (l *liar) do(op *volume.Op) status.Kind {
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
		case l.now("errors", op.Kind, volume.OpWrite):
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

// outcome has trials run until one comes out as wanted: with one of these guarantees broken, or
// passed if there is none. A slow machine does little in a given time, so each trial is twice
// as long as the one before. A false alarm is never tried again.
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

func newLiar(lie string, size int) *liar {
	return &liar{lie: lie, data: make([]byte, size), old: make([]byte, size), flushed: make([]byte, size), rng: rand.New(rand.NewPCG(5, 5))}
}

// Every lie is found out, and by the guarantee that it breaks; without one, the server passes.
func TestLiesAreFoundOut(t *testing.T) {
	for lie, guarantees := range map[string]string{"": "", "lost writes": "P1", "old reads": "P1", "torn writes": "P3", "misplaced writes": "P1 P3", "errors": "P7"} {
		t.Run(lie, func(t *testing.T) {
			t.Parallel()
			outcome(t, guarantees, func(length time.Duration) (*report.Report, error) {
				sock := filepath.Join(t.TempDir(), "s")
				defer serve(t, newLiar(lie, 8<<20), sock)()
				return trial.Run(t.Context(), trial.Config{URI: nbd.UnixURI("v", sock), Seed: 3, For: 2 * length, Rate: 3000, Log: io.Discard})
			})
		})
	}
}

// A disk that loses what was not flushed when its power is cut passes if that is said, and
// not without; one whose flushes do nothing is found out.
func TestPowerCuts(t *testing.T) {
	for _, c := range []struct {
		lie   string
		power bool
		want  string // the guarantee that is broken
	}{{"", true, ""}, {"", false, "P1"}, {"flushes", true, "P2"}} {
		outcome(t, c.want, func(length time.Duration) (*report.Report, error) {
			sock := filepath.Join(t.TempDir(), "s")
			kill, end := cutBySignal(t, newLiar(c.lie, 4<<20), sock)
			defer end()
			return trial.Run(t.Context(), trial.Config{URI: nbd.UnixURI("v", sock), Seed: 3, For: 2 * length, Gap: length / 4, Rate: 3000, Kill: kill, Power: c.power, Log: io.Discard})
		})
	}
}

// cutBySignal serves a disk until end is called. The command kill cuts its power.
func cutBySignal(t *testing.T, l *liar, sock string) (kill string, end func()) {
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

// serve serves a disk at a socket until end is called.
func serve(t *testing.T, l *liar, sock string) (end func()) {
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

// qemu-nbd is killed again and again by a command, and passes.
func TestQEMUIsHonest(t *testing.T) {
	bin, err := exec.LookPath("qemu-nbd")
	if err != nil {
		t.Skip("there is no qemu-nbd here: apt-get install qemu-utils")
	}
	dir := t.TempDir()
	// On one processor: Linux lets a read of a file see half of another thread's write.
	serve := `taskset -c $(taskset -pc $$ | grep -o '[0-9]*$') ` + bin + " --fork --persistent --shared=4 --discard=unmap --cache=writeback --format=raw --export-name=v --socket=" + dir + "/s --pid-file=" + dir + "/pid " + dir + "/disk"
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
			// A killed process holds its lock until the kernel has taken it down.
			Kill: "kill -9 $(cat " + dir + "/pid); until rm -f " + dir + "/s; " + serve + "; do sleep 0.05; done", Log: t.Output()})
	})
}
