package storm

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/internal/linux"
)

const (
	fioBytes  = 64 << 20
	fioRate   = 400 // operations per second, unless the scenario sets a rate
	daemonMax = 20 * time.Second
)

// fio runs the fio load, an independent program that verifies what it wrote. fio cannot survive a
// server restart, so QEMU's NBD client sits in between, as it does for a guest.
type fio struct {
	*commands
	rate int
	dir  string // for sockets
}

func (f *fio) volume() string { return f.r.prefix + "fio" }

// run repeats write-and-verify passes until ctx ends.
func (f *fio) run(ctx context.Context) (err error) {
	rest := context.WithoutCancel(ctx)
	if _, err := f.ask(rest, "volume", "create", f.volume(), "--size", "128M"); err != nil {
		return err
	}
	hosts := f.r.Names(fault.KindHost)
	if _, err := f.ask(rest, "volume", "attach", f.volume(), "--host", hosts[len(hosts)-1]); err != nil {
		return err
	}
	stop, own, err := f.between(rest, hosts[len(hosts)-1])
	if err != nil {
		return err
	}
	for n := uint64(1); err == nil && ctx.Err() == nil; n++ {
		err = f.one(rest, own, n)
	}
	err = errors.Join(err, stop())
	_, derr := f.ask(rest, "volume", "detach", f.volume(), "--force")
	_, rerr := f.ask(rest, "volume", "rm", f.volume(), "--now")
	return errors.Join(err, derr, rerr)
}

// one makes one pass over part of the volume: random writes, then a read of all of them.
func (f *fio) one(ctx context.Context, uri string, n uint64) error {
	out, err := exec.CommandContext(ctx, "fio", "--name=verify", "--ioengine=nbd", "--uri="+uri, "--rw=randwrite", "--bsrange=4k-64k", "--iodepth=8",
		fmt.Sprintf("--size=%d", fioBytes), fmt.Sprintf("--io_size=%d", fioBytes/8), fmt.Sprintf("--rate_iops=%d", f.rate), fmt.Sprintf("--randseed=%d", n),
		"--verify=crc32c", "--verify_fatal=1", "--do_verify=1", "--verify_state_save=0").CombinedOutput()
	if err != nil {
		return fmt.Errorf("fio --verify, pass %d: %w: %s", n, err, strings.TrimSpace(string(out)))
	}
	return nil
}

// between starts qemu-storage-daemon on the volume and returns the URI of its export.
func (f *fio) between(ctx context.Context, host string) (stop func() error, uri string, err error) {
	own := filepath.Join(f.dir, "fio.sock")
	if err := os.Remove(own); err != nil && !errors.Is(err, os.ErrNotExist) {
		return nil, "", err
	}
	cmd := exec.Command("qemu-storage-daemon",
		"--blockdev", "driver=nbd,node-name=n,server.type=unix,server.path="+f.r.socket(host)+",export="+f.volume()+",reconnect-delay=120",
		"--nbd-server", "addr.type=unix,addr.path="+own, "--export", "type=nbd,id=e,node-name=n,name="+f.volume()+",writable=on")
	var said strings.Builder
	cmd.Stderr = &said
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	var p *cluster.Process
	thread, err := linux.NewThread(func() (err error) { // Pdeathsig is sent when the starting thread ends
		p, err = cluster.StartProcess(cmd)
		return err
	})
	if err != nil {
		return nil, "", fmt.Errorf("the fio load needs qemu-storage-daemon (Debian package qemu-system-common): %w", err)
	}
	stop = func() error {
		defer thread.Close()
		select {
		case <-p.Exited():
			return fmt.Errorf("qemu-storage-daemon exited unexpectedly: %s", said.String())
		default:
		}
		err := p.Signal(syscall.SIGTERM)
		_ = p.Wait() // it was sent SIGTERM
		return err
	}
	err = cluster.Poll(context.WithoutCancel(ctx), 20*time.Millisecond, daemonMax, "qemu-storage-daemon accepts connections", func() (bool, error) {
		c, err := net.Dial("unix", own)
		if err != nil {
			return false, nil // not listening yet
		}
		return true, c.Close()
	})
	if err != nil {
		return nil, "", errors.Join(err, stop())
	}
	return stop, "nbd+unix:///" + f.volume() + "?socket=" + own, nil
}
