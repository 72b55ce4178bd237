// This file measures guest clock error, migration downtime and network throughput.

package bench

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/chaos/rig/guest"
	"github.com/cairnstore/cairn/internal/linux"
)

// agentStart starts the agent in the guest, as its distribution would.
const agentStart = `mkdir -p /run /var/run; qemu-ga -d -m virtio-serial -p /dev/$(basename $(dirname $(grep -l org.qemu.guest_agent.0 /sys/class/virtio-ports/*/name))) -f /tmp/ga.pid -t /tmp -l /tmp/ga.log`

const (
	pausedFor  = 10 * time.Second
	clockAfter = 2 * time.Second
)

func clocks(ctx context.Context, l *vmLab) error {
	g, err := l.boot(ctx, "m", "host-1")
	if err == nil {
		_, err = g.sh(ctx, agentStart)
	}
	if err != nil {
		return err
	}
	err = l.each(ctx, func(ctx context.Context, _ int) (float64, error) {
		err := l.do(ctx, "vm", "pause", "m")
		if err == nil {
			err = errors.Join(linux.Sleep(ctx, pausedFor), l.do(ctx, "vm", "resume", "m"), linux.Sleep(ctx, clockAfter))
		}
		if err != nil {
			return 0, err
		}
		off, err := clockOf(lanGuest)
		return math.Abs(float64(off.Microseconds()) / 1000), err
	})
	return errors.Join(err, g.con.Close())
}

func silences(ctx context.Context, l *vmLab) error {
	return l.moves(ctx, func(seen, _ time.Duration) float64 { return seen.Seconds() })
}

func reportedPauses(ctx context.Context, l *vmLab) error {
	return l.moves(ctx, func(seen, told time.Duration) float64 { return float64((seen - told).Abs().Microseconds()) / 1000 })
}

// moves live-migrates a guest from host to host while pinging it. figure receives the longest gap
// between replies and the downtime that the command reports.
func (l *vmLab) moves(ctx context.Context, figure func(seen, told time.Duration) float64) error {
	g, err := l.boot(ctx, "m", "host-1")
	if err != nil {
		return err
	}
	p, err := startPings(lanGuest)
	if err != nil {
		return errors.Join(err, g.con.Close())
	}
	err = l.each(ctx, func(ctx context.Context, i int) (float64, error) {
		if err := l.until(ctx, "the guest answers", func() bool { return len(p.since(time.Now().Add(-time.Second))) > 50 }); err != nil {
			return 0, err
		}
		begun := time.Now()
		var w struct {
			Live    bool    `json:"live"`
			StillMs float64 `json:"stillMs"`
		}
		if err := l.QueryWithin(ctx, vmWait, &w, "vm", "migrate", "m", "--to", fmt.Sprintf("host-%d", (i+1)%3+1)); err != nil {
			return 0, err
		}
		if !w.Live || w.StillMs <= 0 {
			return 0, fmt.Errorf("the migration was not live, or its downtime is unknown: %+v", w)
		}
		if err := l.until(ctx, "the guest answers", func() bool { return len(p.since(time.Now().Add(-time.Second))) > 50 }); err != nil {
			return 0, err
		}
		return figure(p.silence(begun), time.Duration(w.StillMs*float64(time.Millisecond))), nil
	})
	return errors.Join(err, p.close(), g.con.Close())
}

const (
	flowPort   = 9000
	flowFor    = 3 * time.Second
	flowWarmUp = 500 * time.Millisecond
)

// throughput alternately measures TCP throughput from a cairn guest and from a plain QEMU guest to
// this machine.
func throughput(ctx context.Context, l *vmLab) error {
	g, err := l.boot(ctx, "m", "host-1")
	if err != nil {
		return err
	}
	plain, con, err := l.plainQEMU(ctx)
	if err != nil {
		return errors.Join(err, g.con.Close())
	}
	in, err := net.Listen("tcp", net.JoinHostPort(lanHere, strconv.Itoa(flowPort)))
	if err != nil {
		return errors.Join(err, con.Close(), plain.Kill(), g.con.Close())
	}
	err = l.each(ctx, func(ctx context.Context, i int) (float64, error) {
		var rates [2]float64
		for n := range rates {
			which := (n + i) % 2 // the order alternates
			rate, err := flow(ctx, []*guest.Console{g.con.Console, con}[which], in)
			if err != nil {
				return 0, err
			}
			rates[which] = rate
		}
		l.cfg.talk("%.0f MB/s, plain QEMU %.0f MB/s", rates[0]/1e6, rates[1]/1e6)
		return rates[0] / rates[1], nil
	})
	return errors.Join(err, in.Close(), con.Close(), plain.Kill(), g.con.Close())
}

// flow returns a guest's TCP throughput in bytes per second.
func flow(ctx context.Context, con *guest.Console, in net.Listener) (float64, error) {
	if _, err := con.Must(ctx, fmt.Sprintf("(dd if=/dev/zero bs=64k | nc %s %d) >/dev/null 2>&1 &", lanHere, flowPort)); err != nil {
		return 0, err
	}
	c, err := in.Accept()
	if err != nil {
		return 0, err
	}
	read := func(d time.Duration) (n int64, err error) {
		if err := c.SetReadDeadline(time.Now().Add(d)); err != nil {
			return 0, err
		}
		n, err = io.Copy(io.Discard, c)
		if errors.Is(err, os.ErrDeadlineExceeded) {
			err = nil
		}
		return n, err
	}
	if _, err := read(flowWarmUp); err != nil {
		return 0, errors.Join(err, c.Close())
	}
	begun := time.Now()
	n, err := read(flowFor)
	took := time.Since(begun)
	if n == 0 && err == nil {
		err = errors.New("no data arrived from the guest")
	}
	return float64(n) / took.Seconds(), errors.Join(err, c.Close())
}

// plainQEMU starts the same guest without cairn, on the same bridge.
func (l *vmLab) plainQEMU(ctx context.Context) (*cluster.Process, *guest.Console, error) {
	accel, _, _ := strings.Cut(l.accel, ":") // the rest explains why KVM is not used
	vhost := "off"
	if f, err := os.OpenFile("/dev/vhost-net", os.O_RDWR, 0); err == nil {
		vhost = "on"
		if err := f.Close(); err != nil {
			return nil, nil, err
		}
	}
	socket, img := filepath.Join(l.Dir(), "plain.sock"), l.cfg.Image
	q, err := startProgram(ctx, "plain QEMU", "unix", socket, "qemu-system-x86_64", "-nodefaults", "-display", "none", "-machine", "q35", "-accel", accel, "-cpu", "max",
		"-m", strconv.Itoa(guest.MemoryBytes>>20), "-kernel", img.Kernel, "-initrd", img.Initrd, "-append", img.Append, "-serial", "unix:"+socket+",server=on,wait=off",
		"-netdev", "tap,id=n,ifname=plain,script=no,downscript=no,vhost="+vhost, "-device", "virtio-net-pci,netdev=n,mac=02:00:00:00:00:99,romfile=")
	if err != nil {
		return nil, nil, err
	}
	con, err := plainGuest(ctx, socket)
	if err != nil {
		return nil, nil, errors.Join(err, q.Kill())
	}
	return q, con, nil
}

func plainGuest(ctx context.Context, socket string) (*guest.Console, error) {
	tap, err := netlink.LinkByName("plain")
	if err != nil {
		return nil, err
	}
	br, err := netlink.LinkByName(lanBridge)
	if err == nil {
		err = errors.Join(netlink.LinkSetMaster(tap, br), netlink.LinkSetUp(tap))
	}
	if err != nil {
		return nil, err
	}
	con, err := guest.Dial(ctx, socket)
	if err != nil {
		return nil, err
	}
	if _, err := con.Must(ctx, "ip addr add "+lanPlain+"/24 dev eth0; ip link set eth0 up"); err != nil {
		return nil, errors.Join(err, con.Close())
	}
	return con, nil
}
