package bench

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/chaos/guest"
	"github.com/cairnstore/cairn/proto/linux"
	"github.com/cairnstore/cairn/vmhook/qmp"
)

// The network that hosts, guests and the benchmark share.
const (
	lanBridge = "br0"
	lanHere   = "10.7.0.1"
	lanGuest  = "10.7.0.2"
	lanPlain  = "10.7.0.3" // of a guest without cairn
)

func makeLAN() error {
	lo, err := netlink.LinkByName("lo")
	if err != nil {
		return err
	}
	br := &netlink.Bridge{LinkAttrs: netlink.LinkAttrs{Name: lanBridge}}
	if err := errors.Join(netlink.LinkSetUp(lo), netlink.LinkAdd(br)); err != nil {
		return fmt.Errorf("a bridge for guests: %w", err)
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
	vms   []string // that were made
	most  float64  // that a round may take; 0: no such bound
	late  bool     // one took more
}

const (
	vmWait   = 2 * time.Minute // for whatever a VM or the cluster is to do
	lookEach = 10 * time.Millisecond
	askEach  = 250 * time.Millisecond // by commands, which cost the processors that are measured
	wrongMax = 3                      // rounds that go wrong, and the rest is not tried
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

// close ends the VMs at once, which would be asked to shut down, and the cluster.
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

// each does the rounds. One that goes wrong is a part of the result.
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

// ask runs a command that shows something and reads its JSON.
func (l *vmLab) ask(ctx context.Context, into any, args ...string) error {
	out, err := l.CairnWithin(ctx, vmWait, append(args, "-o", "json")...)
	if err != nil {
		return err
	}
	return json.Unmarshal([]byte(out), into)
}

// vmState is what `cairn vm show` tells of a VM.
type vmState struct {
	State   string `json:"state"`
	Desired string `json:"desired"`
	Host    string `json:"host"`
	Step    string `json:"step"`
	Accel   string `json:"accel"`
	Console string `json:"console"`
	Pid     int    `json:"pid"`
}

func (l *vmLab) vm(ctx context.Context, name string) (v vmState, err error) {
	err = l.ask(ctx, &v, "vm", "show", name)
	if v.Accel != "" {
		l.accel = v.Accel
	}
	return v, err
}

// make defines a VM on a volume of its name, with whatever copies there are.
func (l *vmLab) make(ctx context.Context, name string, more ...string) error {
	if err := l.do(ctx, "volume", "create", name, "--size", "64M"); err != nil {
		return err
	}
	l.vms = append(l.vms, name)
	return l.do(ctx, append([]string{"vm", "create", name, "--volume", name}, more...)...)
}

// dark is a VM on whose disk is nothing to boot: it is there soonest, and never answers.
func (l *vmLab) dark(ctx context.Context, name string) error {
	return l.make(ctx, name, "--memory", "64M")
}

// running is the QEMU of a VM whose guest runs, other than one: 0 if there is none now. It
// asks QEMU itself, which takes less time than a command.
func (l *vmLab) running(ctx context.Context, name string, not int) (pid int, host string) {
	dirs, _ := filepath.Glob(filepath.Join(l.Dir(), "host-*", "vm", name)) // the pattern is right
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

// until waits for something that is timed.
func (l *vmLab) until(ctx context.Context, what string, ok func() bool) error {
	return l.await(ctx, lookEach, what, ok)
}

// await waits for something, and looks so often.
func (l *vmLab) await(ctx context.Context, each time.Duration, what string, ok func() bool) error {
	ctx, cancel := context.WithTimeout(ctx, vmWait)
	defer cancel()
	for !ok() {
		if linux.Sleep(ctx, each) != nil {
			return fmt.Errorf("waited in vain until %s", what)
		}
	}
	return nil
}

// runsAgain waits for the next QEMU of a VM, and returns where it is.
func (l *vmLab) runsAgain(ctx context.Context, name string, last int) (pid int, host string, err error) {
	err = l.until(ctx, "VM "+name+" runs again", func() bool {
		pid, host = l.running(ctx, name, last)
		return pid != 0
	})
	return pid, host, err
}

// settled waits until a VM runs and is on nobody's way.
func (l *vmLab) settled(ctx context.Context, name string) (v vmState, err error) {
	err = l.await(ctx, askEach, "VM "+name+" is settled", func() bool {
		var err error
		v, err = l.vm(ctx, name)
		return err == nil && v.State == "running" && v.Step == ""
	})
	return v, err
}

// signal sends one to processes of the cluster, by their names.
func (l *vmLab) signal(s unix.Signal, names ...string) error {
	for _, name := range names {
		b, err := os.ReadFile(filepath.Join(l.Dir(), "run", name+".pid"))
		if err != nil {
			return err
		}
		pid, err := strconv.Atoi(strings.TrimSpace(string(b)))
		if err == nil {
			err = unix.Kill(pid, s)
		}
		if err != nil {
			return fmt.Errorf("%v to %s: %w", s, name, err)
		}
	}
	return nil
}

// vmGuest is a VM with a system that does what it is told on its console.
type vmGuest struct {
	l    *vmLab
	name string
	con  *guest.Console
	at   string // the console's socket
}

// boot starts a guest with a card on the bridge, whose address it has.
func (l *vmLab) boot(ctx context.Context, name, host string) (*vmGuest, error) {
	img := l.cfg.Image
	err := l.make(ctx, name, "--memory", strconv.Itoa(guest.MemoryBytes), "--kernel", img.Kernel, "--initrd", img.Initrd, "--append", img.Append,
		"--nic", "bridge="+lanBridge+",ip="+lanGuest+"/24")
	if err == nil {
		err = l.do(ctx, "vm", "start", name, "--host", host)
	}
	if err != nil {
		return nil, err
	}
	g := &vmGuest{l: l, name: name}
	return g, g.address(ctx, firstTTL)
}

// firstTTL is in the answers of a guest's first copy.
const firstTTL = 64

// address gives the guest its address. Its answers say ttl, which tells it from another one
// with that address.
func (g *vmGuest) address(ctx context.Context, ttl int) error {
	_, err := g.sh(ctx, fmt.Sprintf("echo %d >/proc/sys/net/ipv4/ip_default_ttl; ip addr add %s/24 dev eth0; ip link set eth0 up", ttl, lanGuest))
	return err
}

// sh runs a command in the guest, wherever it is.
func (g *vmGuest) sh(ctx context.Context, command string) (string, error) {
	v, err := g.l.vm(ctx, g.name)
	if err != nil {
		return "", err
	}
	if g.con == nil || g.at != v.Console {
		if err := g.leave(); err != nil {
			return "", err
		}
		if g.con, err = guest.Dial(ctx, v.Console); err != nil {
			return "", err
		}
		g.at = v.Console
	}
	out, err := g.con.Must(ctx, command)
	return strings.TrimSpace(out), err
}

func (g *vmGuest) leave() error {
	if g.con == nil {
		return nil
	}
	err := g.con.Close()
	g.con = nil
	return err
}
