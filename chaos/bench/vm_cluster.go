// This file provides the cluster, network and guests for the VM measurements.

package bench

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/chaos/rig/guest"
	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/vmhook/qmp"
)

// The network that hosts, guests and the benchmark share.
const (
	lanBridge = "br0"
	lanHere   = "10.7.0.1"
	lanGuest  = "10.7.0.2"
)

func makeLAN() error {
	lo, err := netlink.LinkByName("lo")
	if err != nil {
		return err
	}
	br := &netlink.Bridge{Name: lanBridge}
	if err := errors.Join(netlink.LinkSetUp(lo), netlink.LinkAdd(br)); err != nil {
		return fmt.Errorf("cannot create the guests' bridge: %w", err)
	}
	addr, err := netlink.ParseAddr(lanHere + "/24")
	return errors.Join(err, netlink.AddrAdd(br, addr), netlink.LinkSetUp(br))
}

// vmLab is a cluster for one figure.
type vmLab struct {
	*cluster.Cluster
	cfg   *VMConfig
	out   *VMFigure
	accel string
	vms   []string // the VMs created so far
	most  float64  // limit for a round; 0: none
	late  bool     // a round exceeded most
}

const (
	vmWait   = 2 * time.Minute // timeout for any VM or cluster operation
	lookEach = 10 * time.Millisecond
	askEach  = 250 * time.Millisecond // for polling with commands, which use the CPUs being measured
	wrongMax = 3                      // failed rounds after which the rest are skipped
)

func startVMs(ctx context.Context, cfg *VMConfig, out *VMFigure) (*vmLab, error) {
	c, err := cluster.Start(ctx, cluster.Config{Bin: cfg.Bin, Args: []string{"--bridge", lanBridge}})
	if err != nil {
		return nil, err
	}
	l := &vmLab{Cluster: c, cfg: cfg, out: out}
	if err := l.do(ctx, "place", "policy", "--rebalance", "off"); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return l, nil
}

// close forces the VMs off, which would otherwise be shut down gracefully, and stops the cluster.
func (l *vmLab) close() (err error) {
	ctx, cancel := context.WithTimeout(context.Background(), vmWait)
	defer cancel()
	for _, name := range l.vms {
		if vm, serr := l.vm(ctx, name); serr == nil && vm.Desired != "stopped" {
			err = errors.Join(err, l.do(ctx, "vm", "stop", name, "--force"))
		}
	}
	if len(l.out.Wrong) > 0 || l.late {
		l.cfg.talk("%s", l.Tail())
	}
	return errors.Join(err, l.Close())
}

// each runs the rounds. A failed round is part of the result.
func (l *vmLab) each(ctx context.Context, round func(ctx context.Context, i int) (float64, error)) error {
	for i := range l.out.Rounds {
		one, cancel := context.WithTimeout(ctx, 2*vmWait)
		v, err := round(one, i)
		cancel()
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if err != nil {
			l.cfg.talk("%s %d of %d: %v", l.out.Name, i+1, l.out.Rounds, err)
			if l.out.Wrong = append(l.out.Wrong, fmt.Sprintf("round %d: %v", i+1, err)); len(l.out.Wrong) == wrongMax {
				return nil
			}
			continue
		}
		l.out.Each = append(l.out.Each, v)
		l.late = l.late || l.most > 0 && v > l.most
		l.cfg.talk("%s %d of %d: %.3g %s", l.out.Name, i+1, l.out.Rounds, v, l.out.Unit)
	}
	return nil
}

func (l *vmLab) do(ctx context.Context, args ...string) error {
	_, err := l.CairnWithin(ctx, vmWait, args...)
	return err
}

func (l *vmLab) vm(ctx context.Context, name string) (v cluster.VM, err error) {
	err = l.QueryWithin(ctx, vmWait, &v, "vm", "show", name)
	if v.Accel != "" {
		l.accel = v.Accel
	}
	return v, err
}

// make defines a VM on a new volume of the same name.
func (l *vmLab) make(ctx context.Context, name string, more ...string) error {
	if err := l.do(ctx, "volume", "create", name, "--size", "64M"); err != nil {
		return err
	}
	l.vms = append(l.vms, name)
	return l.do(ctx, append([]string{"vm", "create", name, "--volume", name}, more...)...)
}

// makeBlank defines a VM with nothing to boot. It starts fastest and never responds.
func (l *vmLab) makeBlank(ctx context.Context, name string) error {
	return l.make(ctx, name, "--memory", "64M")
}

// running returns the pid and host of a VM's QEMU whose guest is running, ignoring the pid not. The
// pid is 0 if there is none. It queries QEMU directly, which is faster than a command.
func (l *vmLab) running(ctx context.Context, name string, not int) (pid int, host string) {
	dirs, _ := filepath.Glob(filepath.Join(l.Dir(), "host-*", "vm", name)) // the pattern is well-formed
	for _, dir := range dirs {
		b, err := os.ReadFile(filepath.Join(dir, "qemu.pid"))
		if err != nil {
			continue
		}
		pid, err := strconv.Atoi(strings.TrimSpace(string(b)))
		if err == nil && pid != not && runs(ctx, filepath.Join(dir, "qmp.sock")) {
			return pid, filepath.Base(filepath.Dir(filepath.Dir(dir)))
		}
	}
	return 0, ""
}

func runs(ctx context.Context, socket string) bool {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	conn, err := (&net.Dialer{}).DialContext(ctx, "unix", socket)
	if err != nil {
		return false
	}
	c, err := qmp.New(ctx, conn)
	if err != nil {
		return false
	}
	var is struct {
		Running bool `json:"running"`
	}
	err = c.Do(ctx, "query-status", nil, &is)
	return errors.Join(err, c.Close()) == nil && is.Running
}

// until polls ok frequently, for a condition that is being timed.
func (l *vmLab) until(ctx context.Context, what string, ok func() bool) error {
	return l.await(ctx, lookEach, what, ok)
}

// await polls ok at the given interval.
func (l *vmLab) await(ctx context.Context, each time.Duration, what string, ok func() bool) error {
	return machines.Wait{Every: each, Timeout: vmWait}.UntilTrue(ctx, what, ok)
}

// runsAgain waits for a VM's next QEMU and returns its pid and host.
func (l *vmLab) runsAgain(ctx context.Context, name string, last int) (pid int, host string, err error) {
	err = l.until(ctx, "VM "+name+" runs again", func() bool {
		pid, host = l.running(ctx, name, last)
		return pid != 0
	})
	return pid, host, err
}

// settled waits until a VM is running with no operation in progress.
func (l *vmLab) settled(ctx context.Context, name string) (v cluster.VM, err error) {
	err = l.await(ctx, askEach, "VM "+name+" is settled", func() bool {
		var err error
		v, err = l.vm(ctx, name)
		return err == nil && v.State == "running" && v.Step == ""
	})
	return v, err
}

// vmGuest is a VM that runs shell commands on its console.
type vmGuest struct {
	l    *vmLab
	name string
	con  guest.Session
}

// boot starts a guest with a NIC on the bridge and configures its address.
func (l *vmLab) boot(ctx context.Context, name, host string) (*vmGuest, error) {
	err := l.make(ctx, name, append(l.cfg.Image.CreateFlags(guest.MemoryBytes), "--nic", "bridge="+lanBridge+",ip="+lanGuest+"/24")...)
	if err == nil {
		err = l.do(ctx, "vm", "start", name, "--host", host)
	}
	if err != nil {
		return nil, err
	}
	g := &vmGuest{l: l, name: name}
	return g, g.address(ctx, firstTTL)
}

// firstTTL is the TTL in the replies of a guest's first instance.
const firstTTL = 64

// address configures the guest's address. Its replies carry ttl, which distinguishes it from
// another instance with the same address.
func (g *vmGuest) address(ctx context.Context, ttl int) error {
	_, err := g.sh(ctx, fmt.Sprintf("echo %d >/proc/sys/net/ipv4/ip_default_ttl; ip addr add %s/24 dev eth0; ip link set eth0 up", ttl, lanGuest))
	return err
}

// sh runs a command in the guest, on whichever host it is.
func (g *vmGuest) sh(ctx context.Context, command string) (string, error) {
	v, err := g.l.vm(ctx, g.name)
	if err != nil {
		return "", err
	}
	if err := g.con.Connect(ctx, v.Console); err != nil {
		return "", err
	}
	return g.con.Shell(ctx, command)
}
