// This file implements the agent, which performs one request on the machine under test.

package remote

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	lookEvery = 25 * time.Millisecond
	endWait   = 30 * time.Second // for a process to exit
	dialWait  = time.Second      // for a restarting host; waiting is cheaper than starting another agent
)

// Node is a host, a metadata node or a spine.
type Node struct {
	Kind    string `json:"kind"`
	Name    string `json:"name"`
	Cluster string `json:"cluster"`
	Config  string `json:"config"` // its configuration file, which identifies its process
	Ports   []int  `json:"ports"`  // the ports on which other nodes reach it
	NBD     string `json:"nbd"`    // a host's socket

	machine string
}

// request is the first line of an agent's input.
type request struct {
	Do    fault.Verb    `json:"do"`
	Node  Node          `json:"node"`
	For   time.Duration `json:"forNs"`
	How   string        `json:"how"`
	Ports []int         `json:"ports"` // the cluster's ports; other traffic is not affected
}

// Requests other than faults.
const (
	list    fault.Verb = "list"    // list the running nodes
	connect fault.Verb = "connect" // tunnel an NBD connection over the remaining input and output
)

// answer is the first line of an agent's output.
type answer struct {
	Err   string      `json:"err,omitempty"`
	Kind  status.Kind `json:"kind,omitempty"`
	Nodes []Node      `json:"nodes,omitempty"`
}

func readLine(r *bufio.Reader, into any) error {
	line, err := r.ReadBytes('\n')
	if err != nil {
		return err
	}
	return json.Unmarshal(line, into)
}

// Describe fills in a node whose Kind and Config are set.
type Describe func(*Node) error

// Serve runs an agent. It performs one request and returns once its effect is undone.
func Serve(ctx context.Context, input io.Reader, out io.Writer, describe Describe) error {
	in := bufio.NewReader(input)
	var r request
	if err := readLine(in, &r); err != nil {
		return status.Errorf(status.Invalid, "no request received (%w): this command is meant to be started by `cairn chaos run`", err)
	}
	var a answer
	var rest func(context.Context) error
	err := allowed()
	switch {
	case err != nil:
	case r.Do == list:
		a.Nodes, err = nodes(describe)
	case r.Do == connect:
		rest, err = r.connect(ctx, in, out)
	default:
		rest, err = r.begin(ctx, in)
	}
	if err != nil {
		a.Err, a.Kind = err.Error(), status.Of(err)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if err = json.NewEncoder(out).Encode(a); err != nil {
		cancel() // the run is gone
	}
	if rest == nil {
		return err
	}
	return errors.Join(err, rest(ctx))
}

// begin injects a fault. For a lasting fault it returns a function that waits for its end and
// undoes it.
func (r request) begin(ctx context.Context, in io.Reader) (rest func(context.Context) error, err error) {
	var undo func() error
	again := func() error { return nil }
	switch r.Do {
	case fault.Kill:
		return nil, r.Node.end(ctx, syscall.SIGKILL)
	case fault.Restart:
		return nil, r.Node.end(ctx, syscall.SIGTERM)
	case fault.Pause:
		var p *os.Process
		p, err = r.Node.signal(syscall.SIGSTOP)
		undo = func() error { return resume(p) }
	case fault.Hold:
		again, undo, err = r.Node.hold()
	case fault.Reset:
		r.For = resetFor
		fallthrough
	default:
		undo, err = r.filter()
	}
	if err != nil {
		return nil, err
	}
	return func(ctx context.Context) (err error) {
		ctx, over := context.WithTimeout(ctx, r.For)
		defer over()
		go func() {
			_, _ = io.Copy(io.Discard, in) // EOF or an error both mean that the run has released the fault
			over()
		}()
		for err == nil && linux.Sleep(ctx, lookEvery) == nil && allowed() == nil {
			err = again()
		}
		return errors.Join(err, undo())
	}, nil
}

// connect dials a host's NBD socket. It returns a function that relays data until either end
// closes.
func (r request) connect(ctx context.Context, in io.Reader, out io.Writer) (func(context.Context) error, error) {
	var conn net.Conn
	err := machines.Wait{Every: lookEvery, Timeout: dialWait}.Retry(ctx, func() (err error) {
		conn, err = net.Dial("unix", r.Node.NBD)
		return err
	})
	if err != nil {
		return nil, err
	}
	return func(ctx context.Context) error {
		ctx, gone := context.WithCancel(ctx)
		go func() { _, _ = io.Copy(conn, in); gone() }()
		go func() { _, _ = io.Copy(out, conn); gone() }()
		<-ctx.Done()
		return conn.Close()
	}, nil
}

// daemon is a running `cairn host run` or `cairn meta run`.
type daemon struct {
	pid          int
	kind, config string
}

// daemons lists the daemons in the calling thread's network namespace.
func daemons() (out []daemon, err error) {
	own, err := os.Readlink("/proc/thread-self/ns/net")
	if err != nil {
		return nil, err
	}
	entries, err := os.ReadDir("/proc")
	for _, e := range entries {
		pid, err := strconv.Atoi(e.Name())
		if err != nil {
			continue
		}
		b, _ := os.ReadFile("/proc/" + e.Name() + "/cmdline") // empty after the process has exited
		args := strings.Split(strings.ReplaceAll(string(b), "--config=", "--config\x00"), "\x00")
		at := slices.Index(args, "--config")
		if at < 3 || at == len(args)-1 || args[2] != "run" || args[1] != fault.KindHost && args[1] != fault.KindMeta {
			continue
		}
		if ns, _ := os.Readlink("/proc/" + e.Name() + "/ns/net"); ns != own {
			continue
		}
		config := args[at+1]
		if cwd, err := os.Readlink("/proc/" + e.Name() + "/cwd"); err == nil && !filepath.IsAbs(config) {
			config = filepath.Join(cwd, config)
		}
		out = append(out, daemon{pid, args[1], config})
	}
	return out, err
}

func nodes(describe Describe) (out []Node, err error) {
	all, err := daemons()
	for _, d := range all {
		n := Node{Kind: d.kind, Config: d.config}
		if slices.ContainsFunc(out, func(o Node) bool { return o.Config == n.Config }) {
			continue // it is forking, and briefly has two processes
		}
		if err := describe(&n); err != nil {
			return nil, err
		}
		out = append(out, n)
	}
	return out, err
}

// pids returns the node's processes: one, or none while it is down.
func (n Node) pids() (out []int, err error) {
	all, err := daemons()
	for _, d := range all {
		if d.kind == n.Kind && d.config == n.Config {
			out = append(out, d.pid)
		}
	}
	return out, err
}

// signal signals the node's process. It returns NotFound if there is none.
func (n Node) signal(sig syscall.Signal) (*os.Process, error) {
	pids, err := n.pids()
	if err != nil {
		return nil, err
	}
	for _, pid := range pids {
		p, _ := os.FindProcess(pid) // never fails here
		if err := p.Signal(sig); !errors.Is(err, os.ErrProcessDone) {
			return p, err
		}
	}
	return nil, status.Errorf(status.NotFound, "%s is not running", n.Name)
}

// end signals the node's process and waits until it is gone.
func (n Node) end(ctx context.Context, sig syscall.Signal) error {
	p, err := n.signal(sig)
	if err != nil {
		return err
	}
	return machines.Wait{Every: lookEvery, Timeout: endWait}.Retry(ctx, func() error {
		if pids, err := n.pids(); err != nil || !slices.Contains(pids, p.Pid) {
			return machines.Final(err)
		}
		return status.Errorf(status.Timeout, "%s is still running %v after the signal %q; check its log", n.Name, endWait, sig)
	})
}

// hold stops the node's process, and returns in again a function that stops any successor. The
// supervisor is external and cannot be told to delay the restart.
func (n Node) hold() (again, undo func() error, err error) {
	stopped := map[int]*os.Process{}
	again = func() error {
		p, err := n.signal(syscall.SIGSTOP)
		if errors.Is(err, status.NotFound) {
			return nil
		}
		if err == nil {
			stopped[p.Pid] = p
		}
		return err
	}
	undo = func() (err error) {
		for _, p := range stopped {
			err = errors.Join(err, resume(p))
		}
		return err
	}
	return again, undo, again()
}

// resume continues a stopped process, unless it was killed meanwhile.
func resume(p *os.Process) error {
	if err := p.Signal(syscall.SIGCONT); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("cannot resume process %d: %w", p.Pid, err)
	}
	return nil
}
