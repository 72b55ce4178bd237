package guard

import (
	"errors"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/proto/pb"
)

// guest starts a process whose command line looks like that of a machine in dir.
func guest(t *testing.T, dir, name string) *exec.Cmd {
	t.Helper()
	cmd := exec.Command("/bin/sh", "-c", "while :; do read -r _ <&3 || exit; done", "qemu", "-pidfile", filepath.Join(dir, name, "qemu.pid"))
	r, w, err := os.Pipe() // never written to
	if err != nil {
		t.Fatal(err)
	}
	cmd.ExtraFiles = []*os.File{r}
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_, _ = r.Close(), w.Close()
	})
	for { // Start can return before the kernel has set up the command line
		line, err := os.ReadFile(filepath.Join("/proc", strconv.Itoa(cmd.Process.Pid), "cmdline"))
		if err != nil || state(t, cmd) == "Z" {
			t.Fatalf("the guest has ended: %v", err)
		}
		if strings.Contains(string(line), "-pidfile") {
			return cmd
		}
		runtime.Gosched()
	}
}

// state returns the kernel's state letter for a process.
func state(t *testing.T, cmd *exec.Cmd) string {
	t.Helper()
	b, err := os.ReadFile(filepath.Join("/proc", strconv.Itoa(cmd.Process.Pid), "stat"))
	if err != nil {
		return "gone"
	}
	return strings.Fields(string(b[strings.LastIndexByte(string(b), ')')+1:]))[0]
}

// The guard finds the machines of its directory, and no others, by their command lines. It then
// freezes, resumes and kills them.
func TestGuestsFreezeResumeAndKill(t *testing.T) {
	dir := t.TempDir()
	g, err := newGuests(dir)
	if err != nil {
		t.Fatal(err)
	}
	a, other := guest(t, dir, "a"), guest(t, dir+"-other", "a")
	await := func(cmd *exec.Cmd, want string) {
		t.Helper()
		for end := time.Now().Add(20 * time.Second); !strings.Contains(want, state(t, cmd)); time.Sleep(time.Millisecond) {
			if time.Now().After(end) {
				t.Fatalf("the process is %s, not one of %s", state(t, cmd), want)
			}
		}
	}
	if err := g.find(true); err != nil || len(g.known) != 1 || g.known[a.Process.Pid] == 0 {
		t.Fatalf("found %v, not %d: %v", g.known, a.Process.Pid, err)
	}
	for _, s := range []struct {
		signal unix.Signal
		state  string
	}{{unix.SIGSTOP, "T"}, {unix.SIGSTOP, "T"}, {unix.SIGCONT, "SR"}} {
		if err := g.signal(s.signal); err != nil {
			t.Fatal(err)
		}
		await(a, s.state)
	}
	late := guest(t, dir, "b")
	ended := make(chan error, 2)
	for _, cmd := range []*exec.Cmd{a, late} {
		go func() { ended <- cmd.Wait() }()
	}
	if n, err := g.killAll(); n != 2 || err != nil {
		t.Errorf("%d ended: %v", n, err)
	}
	<-ended
	<-ended
	if s := state(t, other); s == "gone" || s == "Z" {
		t.Error("another folder's machine was ended too")
	}
	if err := other.Process.Signal(syscall.SIGKILL); err != nil {
		t.Error(err)
	}
	_ = other.Wait()
}

// A later guard or host process reads what the previous one wrote. Another cluster in the same
// directory does not.
func TestPageOutlivesGuard(t *testing.T) {
	t.Setenv("XDG_RUNTIME_DIR", t.TempDir())
	dir := t.TempDir()
	open := func(cluster string) *Page {
		p, err := OpenPage(cluster, dir)
		if err != nil {
			t.Fatal(err)
		}
		return p
	}
	p := open("a")
	if p.written() || p.Epoch() != 0 || p.LeaseCap() < time.Hour {
		t.Errorf("a new page: epoch %d, cap %v", p.Epoch(), p.LeaseCap())
	}
	p.begin(7)
	p.extend(time.Minute)
	if err := p.Close(); err != nil {
		t.Fatal(err)
	}
	if p = open("a"); p.Epoch() != 7 || p.Until() != time.Minute || p.LeaseCap() != time.Minute {
		t.Errorf("read again: epoch %d, until %v, cap %v", p.Epoch(), p.Until(), p.LeaseCap())
	}
	if o := open("b"); o.written() {
		t.Error("another cluster's host goes on with this one's epoch")
	} else if err := o.Close(); err != nil {
		t.Error(err)
	}
	if err := p.Close(); err != nil {
		t.Error(err)
	}
}

// fakeGate records the lease expiry that it is given.
type fakeGate struct{ until chan time.Duration }

func (s fakeGate) Until(end time.Duration) error { s.until <- end; return nil }
func (s fakeGate) Close() error                  { return nil }

// Opening the NIC firewall is retried after a failure.
func TestOpenGateRetries(t *testing.T) {
	tries, s := 0, fakeGate{make(chan time.Duration, 1)}
	g := &Guard{gates: make(chan Gate, 1), cfg: Config{Log: slog.New(slog.DiscardHandler), OpenGate: func() (Gate, error) {
		if tries++; tries == 1 {
			return nil, errors.New("no memory for it")
		}
		return s, nil
	}}}
	if err := g.open(time.Hour); err != nil { // does not wait for the firewall
		t.Error(err)
	}
	g.openGate(t.Context())
	g.gate = <-g.gates
	if err := g.open(time.Hour); err != nil || <-s.until != time.Hour {
		t.Errorf("after %d tries: %v", tries, err)
	}
	if err := g.closeGate(); err != nil {
		t.Error(err)
	}
}

// A guard sends heartbeats to the metadata nodes even while it knows the witnesses but not yet the
// voters.
func TestHeartbeatsAlwaysReachMetadata(t *testing.T) {
	p := newPeers(&Guard{cfg: Config{Meta: []string{"a:1", "b:1"}}})
	witness, voter := &pb.GrantorRef{Name: "host/h", Addr: "h:1"}, &pb.GrantorRef{Name: "meta/m", Addr: "m:1"}
	asked := func() (out []string) {
		for _, m := range p.members() {
			out = append(out, m.Addr)
		}
		return out
	}
	p.learn(&pb.GuardGrant{Witnesses: &pb.GrantorGroup{Number: 1, Members: []*pb.GrantorRef{witness}}})
	if got := asked(); !slices.Equal(got, []string{"h:1", "a:1", "b:1"}) {
		t.Errorf("without the voters it asks %v", got)
	}
	p.learn(&pb.GuardGrant{Voters: &pb.GrantorGroup{Number: 1, Members: []*pb.GrantorRef{voter}}})
	if got := asked(); !slices.Equal(got, []string{"m:1", "h:1"}) {
		t.Errorf("with them it asks %v", got)
	}
}
