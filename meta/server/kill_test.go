package server

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/grpc"

	"github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// childNode runs one node in its own process, which exits when it is killed or its parent dies.
func childNode(conf string) {
	fail := func(err error) {
		fmt.Println(err)
		os.Exit(2)
	}
	said, err := os.OpenFile(os.Getenv("CAIRN_TEST_NODE_LOG"), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	if err != nil {
		fail(err)
	}
	cfg := Config{Placer: firstStores{}, Timeout: 250 * time.Millisecond, Log: slog.New(slog.NewTextHandler(said, nil)), snapEvery: 200, Fatal: fail}
	if err := json.Unmarshal([]byte(conf), &cfg); err != nil {
		fail(err)
	}
	for _, p := range cfg.Peers {
		if p.ID == cfg.ID {
			if cfg.RaftListener, err = listenWhenFree(p.RaftAddr); err != nil {
				fail(err)
			}
			if cfg.APIListener, err = listenWhenFree(p.APIAddr); err != nil {
				fail(err)
			}
		}
	}
	if _, err := New(cfg); err != nil {
		fail(err)
	}
	fmt.Println("runs")
	select {}
}

// killable is a cluster of three processes.
type killable struct {
	t     *testing.T
	peers []Peer
	dirs  []string
	procs []*exec.Cmd // nil: dead
	logs  string      // directory with each node's log
}

// newKillable starts the cluster. It calls prepare for each node's directory first.
func newKillable(t *testing.T, prepare ...func(dir string)) *killable {
	k := &killable{t: t, procs: make([]*exec.Cmd, 3), logs: t.TempDir()}
	for i := range 3 {
		a, b := listen(t, ownAddr()), listen(t, ownAddr())
		k.peers = append(k.peers, Peer{ID: fmt.Sprintf("meta-%d", i+1), RaftAddr: a.Addr().String(), APIAddr: b.Addr().String()})
		dir := t.TempDir()
		for _, fn := range prepare {
			fn(dir)
		}
		k.dirs = append(k.dirs, filepath.Join(dir, "meta"))
		if err := errors.Join(a.Close(), b.Close()); err != nil {
			t.Fatal(err)
		}
	}
	t.Cleanup(func() {
		for i := range k.procs {
			k.kill(i)
		}
		for i := 0; t.Failed() && i < len(k.peers); i++ {
			t.Logf("the end of what %s said:\n%s", k.peers[i].ID, tail(k.log(i), 60))
		}
	})
	for i := range k.procs {
		k.start(i)
	}
	return k
}

func (k *killable) log(i int) string { return filepath.Join(k.logs, k.peers[i].ID) }

// tail returns the last lines of a file, ignoring read errors.
func tail(path string, lines int) []byte {
	b, _ := os.ReadFile(path)
	all := bytes.SplitAfter(b, []byte("\n"))
	return bytes.Join(all[max(0, len(all)-lines):], nil)
}

func (k *killable) start(i int) {
	k.t.Helper()
	if line := k.tryStart(i); line != "runs\n" {
		k.t.Fatalf("%s: %q", k.peers[i].ID, line)
	}
}

// tryStart starts a node and returns its first line of output: "runs", or an error.
func (k *killable) tryStart(i int) string {
	k.t.Helper()
	conf, err := json.Marshal(map[string]any{"ID": k.peers[i].ID, "Dir": k.dirs[i], "Peers": k.peers})
	if err != nil {
		k.t.Fatal(err)
	}
	cmd := exec.Command(os.Args[0])
	cmd.Env = append(os.Environ(), "CAIRN_TEST_NODE="+string(conf), "CAIRN_TEST_NODE_LOG="+k.log(i))
	cmd.Stderr = os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	out, err := cmd.StdoutPipe()
	if err != nil {
		k.t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		k.t.Fatal(err)
	}
	k.procs[i] = cmd
	line, err := bufio.NewReader(out).ReadString('\n')
	if err != nil {
		k.t.Errorf("%s: %v", k.peers[i].ID, err)
	}
	return line
}

// ended reports whether a node's process has exited on its own.
func (k *killable) ended(i int) bool {
	var info unix.Siginfo
	err := unix.Waitid(unix.P_PID, k.procs[i].Process.Pid, &info, unix.WEXITED|unix.WNOHANG|unix.WNOWAIT, nil)
	return err != nil || info.Signo != 0
}

func (k *killable) kill(i int) {
	k.t.Helper()
	if p := k.procs[i]; p != nil {
		k.procs[i] = nil
		if err := p.Process.Kill(); err != nil {
			k.t.Errorf("killing %s: %v", k.peers[i].ID, err)
		}
		if err := p.Wait(); err == nil {
			k.t.Errorf("%s ended by itself", k.peers[i].ID)
		}
	}
}

// writer creates volumes and repeatedly attaches one of its own. It records the acknowledged
// results.
type writer struct {
	name    string
	created []string
	epoch   uint32
}

func (w *writer) run(ctx context.Context, c *client.Client, stop *atomic.Bool) error {
	own := w.name + "-own"
	if _, err := c.Do(ctx, create(own)); err != nil {
		return fmt.Errorf("creating %s: %w", own, err)
	}
	for n := 0; !stop.Load(); n++ {
		name := fmt.Sprintf("%s-%d", w.name, n)
		if _, err := c.Do(ctx, create(name)); err != nil {
			return fmt.Errorf("creating %s: %w", name, err) // "exists" would mean that the command was applied twice
		}
		w.created = append(w.created, name)
		res, err := c.Do(ctx, &pb.Command{Op: &pb.Command_Attach{Attach: &pb.Attach{Volume: own, Host: "host-1", Session: w.name}}})
		if err != nil {
			return fmt.Errorf("attaching %s: %w", own, err)
		}
		if w.epoch++; res.Volume.Epoch != w.epoch {
			return fmt.Errorf("attach number %d of %s gave epoch %d: a command was lost or done twice", w.epoch, own, res.Volume.Epoch)
		}
	}
	return nil
}

func (k *killable) addrs() (out []string) {
	for _, p := range k.peers {
		out = append(out, p.APIAddr)
	}
	return out
}

// leading returns the index of the leader.
func leading(t *testing.T, ctx context.Context, c *client.Client) (at int) {
	t.Helper()
	until(t, func() string {
		for i, n := range c.Nodes(ctx) {
			if at = i; n.Leader {
				return ""
			}
		}
		return "no leader"
	})
	return at
}

const kills = 4

// Leaders and followers are killed with SIGKILL while several clients send commands. No command is
// applied twice, and no acknowledged command is lost.
func TestKilledNodesApplyCommandsExactlyOnce(t *testing.T) {
	t.Parallel()
	seed := uint64(time.Now().UnixNano())
	t.Logf("seed %d", seed)
	rng := rand.New(rand.NewPCG(seed, 0))
	k := newKillable(t)
	ctx, cancel := context.WithTimeout(context.Background(), 2*patience)
	defer cancel()
	c := client.New(client.Config{Addrs: k.addrs(), Who: "test"})
	hostUp(t, ctx, c, 1)
	writers, stop := k.writers(ctx, c)
	for range kills {
		victim := rng.IntN(3)
		if rng.IntN(4) > 0 { // mostly the leader
			victim = leading(t, ctx, c)
		}
		k.kill(victim)
		progress(t, ctx, c) // the other two keep working
		k.start(victim)
	}
	stop()
	t.Logf("%d commands over %d kills", doneOnce(t, volumes(t, ctx, c), writers), kills)
	agree(t, ctx, c)
	if err := c.Close(); err != nil {
		t.Error(err)
	}
}

// writers starts clients that run until they are stopped. Three have their own sessions, and one
// shares the test's.
func (k *killable) writers(ctx context.Context, c *client.Client) (ws []*writer, stop func()) {
	var ends atomic.Bool
	var wg sync.WaitGroup
	for i := range 4 {
		w, cl := &writer{name: fmt.Sprintf("w%d", i)}, c
		if i > 0 {
			cl = client.New(client.Config{Addrs: k.addrs(), Who: w.name})
		}
		ws = append(ws, w)
		wg.Go(func() {
			err := w.run(ctx, cl, &ends)
			if i > 0 {
				err = errors.Join(err, cl.Close())
			}
			if err != nil {
				k.t.Error(err)
			}
		})
	}
	return ws, func() { ends.Store(true); wg.Wait() }
}

// doneOnce compares the existing volumes with the writers' acknowledged results, and returns the
// number of commands.
func doneOnce(t *testing.T, there []*pb.Volume, writers []*writer) (done int) {
	have := map[string]uint32{}
	for _, v := range there {
		have[v.Name] = v.Epoch
	}
	for _, w := range writers {
		for _, name := range w.created {
			if _, ok := have[name]; !ok {
				t.Errorf("volume %s was created and is not there", name)
			}
			delete(have, name)
		}
		if e := have[w.name+"-own"]; e != w.epoch {
			t.Errorf("%s is at epoch %d after %d attaches", w.name, e, w.epoch)
		}
		delete(have, w.name+"-own")
		done += 2 * len(w.created)
	}
	for name := range have {
		if name[0] == 'w' {
			t.Errorf("volume %s is there and nobody was told", name)
		}
	}
	return done
}

// agree waits until every node has the same state.
func agree(t *testing.T, ctx context.Context, c *client.Client) {
	t.Helper()
	until(t, func() string {
		nodes := c.Nodes(ctx)
		for _, n := range nodes {
			if n.Applied != nodes[0].Applied || n.StateHash != nodes[0].StateHash || n.Applied == 0 {
				return fmt.Sprintf("states differ: %v", nodes)
			}
		}
		return ""
	})
}

// progress returns after several new commands have completed.
func progress(t *testing.T, ctx context.Context, c *client.Client) {
	t.Helper()
	name := fmt.Sprintf("p%d", time.Now().UnixNano())
	must(t, ctx, c, create(name))
	for range 20 {
		must(t, ctx, c, &pb.Command{Op: &pb.Command_RenameVolume{RenameVolume: &pb.RenameVolume{Volume: name, Name: name}}})
	}
}

// The client's errors explain why no node replied, and have distinguishable kinds.
func TestClientErrorsWithoutNodes(t *testing.T) {
	dead := listen(t, "127.0.0.1:0")
	addr := dead.Addr().String()
	if err := dead.Close(); err != nil {
		t.Fatal(err)
	}
	// A call that the deadline cuts short would count as a node that hangs.
	toTheEnd := func(ctx context.Context, method string, req, rep any, conn *grpc.ClientConn, call grpc.UnaryInvoker, opts ...grpc.CallOption) error {
		return call(context.WithoutCancel(ctx), method, req, rep, conn, opts...)
	}
	c := client.New(client.Config{Addrs: []string{addr}, DialOptions: []grpc.DialOption{grpc.WithUnaryInterceptor(toTheEnd)}})
	defer func() {
		if err := c.Close(); err != nil {
			t.Error(err)
		}
		if _, err := c.Query(context.Background(), &pb.QueryRequest{}); !errors.Is(err, status.Shutdown) {
			t.Errorf("a closed client: %v", err)
		}
	}()
	ctx, cancel := context.WithTimeout(context.Background(), 300*time.Millisecond)
	defer cancel()
	for what, err := range map[string]error{
		"query": func() error { _, err := c.Query(ctx, &pb.QueryRequest{}); return err }(),
		"do":    func() error { _, err := c.Do(ctx, create("v")); return err }(),
	} {
		want := "no metadata node responds at " + addr + ": is the cluster up?"
		if err == nil || err.Error() != want || !errors.Is(err, status.Unavailable) || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("%s: %v (%v)", what, err, status.Of(err))
		}
	}
	if n := c.Nodes(ctx); len(n) != 1 || n[0].State != "unreachable" || n[0].Addr != addr {
		t.Errorf("nodes: %v", n)
	}
	if _, err := client.New(client.Config{}).Query(ctx, &pb.QueryRequest{}); !errors.Is(err, status.Invalid) {
		t.Errorf("a client without addresses: %v", err)
	}
}
