// This file runs cairn commands against the cluster and parses their output.

package cluster

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/machines"
)

// commandMaxWait is the default timeout of a command.
const commandMaxWait = 30 * time.Second

// CommandError is a failed command, with its exit status and standard error.
type CommandError struct {
	Args   []string
	Status int
	Stderr string
}

func (e *CommandError) Error() string {
	return fmt.Sprintf("`cairn %s` exited with status %d: %s", strings.Join(e.Args, " "), e.Status, e.Stderr)
}

// Reach returns a handle to an externally started cluster, on which only the methods that run
// commands work. command is the prefix that runs cairn, for example "ssh", "10.0.0.1", "cairn". Dir
// returns dir.
func Reach(dir string, command []string) *Cluster {
	return &Cluster{cfg: Config{Dir: dir, Command: command}}
}

// ReachVia is like Reach, but Cairn and the methods built on it start their commands through via,
// for example in another network namespace.
func ReachVia(via Starter, dir string, command []string) *Cluster {
	return &Cluster{cfg: Config{Dir: dir, Command: command, Via: via}}
}

// Command returns a cairn command for this cluster, for callers that need to control its streams
// or read its resource usage.
func (c *Cluster) Command(ctx context.Context, args ...string) *exec.Cmd {
	line := slices.Concat([]string{c.cfg.Bin}, args, []string{"--dir", c.cfg.Dir})
	if c.cfg.Command != nil {
		line = slices.Concat(c.cfg.Command, args)
	}
	return exec.CommandContext(ctx, line[0], line[1:]...)
}

// Cairn runs one command on this cluster and returns its stdout.
func (c *Cluster) Cairn(ctx context.Context, args ...string) (string, error) {
	return c.CairnWithin(ctx, commandMaxWait, args...)
}

// CairnWithin is like Cairn, with a custom timeout.
func (c *Cluster) CairnWithin(ctx context.Context, most time.Duration, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, most)
	defer cancel()
	var stdout, stderr bytes.Buffer
	cmd := c.Command(ctx, args...)
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	start := cmd.Start
	if c.cfg.Via != nil {
		start = func() error { return c.cfg.Via(cmd.Start) }
	}
	err := start()
	if err == nil {
		err = cmd.Wait()
	}
	var exit *exec.ExitError
	if errors.As(err, &exit) && exit.Exited() {
		return stdout.String(), &CommandError{Args: args, Status: exit.ExitCode(), Stderr: strings.TrimSpace(stderr.String())}
	}
	if err != nil {
		return "", fmt.Errorf("`cairn %s`: %w: %s", strings.Join(args, " "), errors.Join(err, ctx.Err()), stderr.String())
	}
	return stdout.String(), nil
}

// Query runs a command with -o json and decodes its output.
func (c *Cluster) Query(ctx context.Context, into any, args ...string) error {
	return c.QueryWithin(ctx, commandMaxWait, into, args...)
}

// QueryWithin is like Query, with a custom timeout.
func (c *Cluster) QueryWithin(ctx context.Context, most time.Duration, into any, args ...string) error {
	out, err := c.CairnWithin(ctx, most, slices.Concat(args, []string{"-o", "json"})...)
	if err != nil {
		return err
	}
	if err := json.Unmarshal([]byte(out), into); err != nil {
		return fmt.Errorf("`cairn %s -o json` printed unexpected output: %w: %.200s", strings.Join(args, " "), err, out)
	}
	return nil
}

// MetaNode is a row of `cairn meta ls`.
type MetaNode struct {
	ID     string `json:"id"`
	Addr   string `json:"addr"`
	Leader bool   `json:"leader"`
	State  string `json:"state"`
}

// MetaNodes lists the metadata nodes.
func (c *Cluster) MetaNodes(ctx context.Context) ([]MetaNode, error) {
	var nodes []MetaNode
	return nodes, c.Query(ctx, &nodes, "meta", "ls")
}

// MetaAddrs returns the API addresses of the metadata nodes.
func (c *Cluster) MetaAddrs(ctx context.Context) (addrs []string, err error) {
	nodes, err := c.MetaNodes(ctx)
	for _, n := range nodes {
		addrs = append(addrs, n.Addr)
	}
	return addrs, err
}

// CreateVolume creates a volume.
func (c *Cluster) CreateVolume(ctx context.Context, name string, sizeBytes uint64, replicas int) error {
	_, err := c.Cairn(ctx, "volume", "create", name, "--size", strconv.FormatUint(sizeBytes, 10), "--replicas", strconv.Itoa(replicas))
	return err
}

// Attach attaches a volume on a host and returns its NBD URI.
func (c *Cluster) Attach(ctx context.Context, name, host string) (uri string, err error) {
	out, err := c.Cairn(ctx, "volume", "attach", name, "--host", host)
	return strings.TrimSpace(out), err
}

// Detach detaches a volume from whichever host has it.
func (c *Cluster) Detach(ctx context.Context, name string) error {
	_, err := c.Cairn(ctx, "volume", "detach", name)
	return err
}

// Volume is the output of `cairn volume show`.
type Volume struct {
	Name     string   `json:"name"`
	Epoch    uint32   `json:"epoch"`
	Replicas int      `json:"replicas"`
	Holder   string   `json:"attachedOn"`
	State    string   `json:"state"`
	Members  []Member `json:"members"`

	Revision        uint64 `json:"revision"` // changes with the membership
	SizeBytes       uint64 `json:"sizeBytes"`
	AllocatedBytes  uint64 `json:"allocatedBytes"`
	URI             string `json:"uri"` // while it is attached
	MaxWriteStallUs uint64 `json:"maxWriteStallUs"`
}

// Member is one store's replica of a volume.
type Member struct {
	Host   string `json:"host"`
	InSync bool   `json:"inSync"` // according to the metadata
	State  string `json:"state"`  // according to the gateway, while attached

	JoinedBytes uint64 `json:"joinedBytes"` // sent by the current or last resync
}

// ShowVolume returns a volume's state.
func (c *Cluster) ShowVolume(ctx context.Context, name string) (Volume, error) {
	var v Volume
	return v, c.Query(ctx, &v, "volume", "show", name)
}

// Volumes lists all volumes.
func (c *Cluster) Volumes(ctx context.Context) ([]Volume, error) {
	var vs []Volume
	return vs, c.Query(ctx, &vs, "volume", "ls")
}

// Host is a row of `cairn host ls`.
type Host struct {
	Name     string `json:"name"`
	Up       bool   `json:"up"`
	DataAddr string `json:"dataAddr"`
}

// Hosts lists the hosts.
func (c *Cluster) Hosts(ctx context.Context) ([]Host, error) {
	var hs []Host
	return hs, c.Query(ctx, &hs, "host", "ls")
}

// VM is the output of `cairn vm show`.
type VM struct {
	State   string `json:"state"`
	Desired string `json:"desired"`
	Reason  string `json:"reason"`
	Host    string `json:"host"`
	Step    string `json:"step"` // the operation in progress; "" if there is none
	Accel   string `json:"accel"`
	Console string `json:"console"` // the socket of its serial port
	Pid     int    `json:"pid"`     // of its QEMU

	LocalReads float64 `json:"localReads"` // share of its recent reads
}

// ShowVM returns a VM's state.
func (c *Cluster) ShowVM(ctx context.Context, name string) (vm VM, err error) {
	err = c.Query(ctx, &vm, "vm", "show", name)
	return vm, err
}

// Poll calls ok at the given interval until it returns true or an error, ctx ends, or the time most
// has passed. what describes the condition, for the timeout error.
func Poll(ctx context.Context, every, most time.Duration, what string, ok func() (bool, error)) error {
	return machines.Wait{Every: max(every, 1), Timeout: max(most, 1)}.Until(ctx, what, func() error {
		if done, err := ok(); done || err != nil {
			return machines.Final(err)
		}
		return errors.New("not yet")
	})
}

// askEvery is the polling interval of Await.
const askEvery = 200 * time.Millisecond

// Await polls ok until it returns true, and retries after errors. If ctx ends first, the error
// includes the last state that ok reported.
func (c *Cluster) Await(ctx context.Context, what string, ok func(context.Context) (bool, string, error)) error {
	saw := ""
	return machines.Wait{Every: askEvery, Timeout: machines.Forever}.Until(ctx, what, func() error {
		done, now, err := ok(ctx)
		switch {
		case err == nil && done:
			return nil
		case err == nil:
			saw = now
		case ctx.Err() == nil: // a cancelled poll is less informative than the one before it
			saw = err.Error()
		}
		return errors.New(saw)
	})
}

// InSync reports whether every host is up and every member of the volume is in sync, according to
// both the metadata and the gateway.
func (c *Cluster) InSync(ctx context.Context, name string) (bool, string, error) {
	v, err := c.ShowVolume(ctx, name)
	if err != nil {
		return false, "", err
	}
	hosts, err := c.Hosts(ctx)
	if err != nil {
		return false, "", err
	}
	ok := len(v.Members) >= v.Replicas || len(v.Members) == 0 && v.AllocatedBytes == 0 // it gets them with its first write
	for _, m := range v.Members {
		ok = ok && m.InSync && m.State == "in-sync"
	}
	for _, h := range hosts {
		ok = ok && h.Up
	}
	return ok, fmt.Sprintf("%+v %+v", v, hosts), nil
}

// WaitInSync waits until InSync is true.
func (c *Cluster) WaitInSync(ctx context.Context, name string) error {
	return c.Await(ctx, "all members of "+name+" are in-sync", func(ctx context.Context) (bool, string, error) {
		return c.InSync(ctx, name)
	})
}
