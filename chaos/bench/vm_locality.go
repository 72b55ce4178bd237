// This file measures how quickly a VM's data follows it to a host that has none of it.

package bench

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/chaos/rig/guest"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
)

const (
	workingSet = 1 << 30
	readBytes  = 64 << 10
	localShare = 0.9
	followWait = 3 * time.Minute  // longer than the target, so that a miss is measured too
	drainWait  = 10 * time.Minute // between rounds

	// The VM moves between these two of four hosts. Its volume has three replicas.
	homeHost, bareHost = "host-1", "host-4"
)

// randomReads makes a guest read its disk at random, 20 times a second at most.
var randomReads = fmt.Sprintf("(while :; do dd if=/dev/vda of=/dev/null bs=%d count=1 skip=$((RANDOM %% %d)) iflag=direct; usleep 50000; done >/dev/null 2>&1 &)",
	readBytes, workingSet/readBytes)

func followMigration(ctx context.Context, l *vmLab) error { return l.follow(ctx, false, l.toBareHost) }

func followImage(ctx context.Context, l *vmLab) error { return l.follow(ctx, true, l.toBareHost) }

func (l *vmLab) toBareHost(ctx context.Context, g *vmGuest) error {
	return l.do(ctx, "vm", "migrate", g.name, "--to", bareHost)
}

// followFailover keeps the failed host down, so one replica of every chunk is offline.
func followFailover(ctx context.Context, l *vmLab) error {
	return l.follow(ctx, false, func(ctx context.Context, g *vmGuest) error {
		v, err := l.vm(ctx, g.name)
		if err != nil {
			return err
		}
		if err := errors.Join(l.Hold(homeHost), l.Hold(homeHost+"-guard"), l.KillMachines(homeHost)); err != nil {
			return err
		}
		if _, _, err := l.runsAgain(ctx, g.name, v.Pid); err != nil {
			return err
		}
		if _, err := l.settled(ctx, g.name); err != nil {
			return err
		}
		_ = g.con.Close() // it leads to a QEMU that has exited
		_, err = g.sh(ctx, randomReads)
		return err
	})
}

// follow measures the time from the start of a move until `cairn vm show` reports enough local reads.
func (l *vmLab) follow(ctx context.Context, clone bool, move func(context.Context, *vmGuest) error) error {
	g, err := l.bootReader(ctx, clone)
	if err != nil {
		return err
	}
	defer func() { _ = g.con.Close() }()                                      // the guest's host may have been killed
	return l.each(ctx, func(context.Context, int) (took float64, err error) { // every wait has its own limit
		if err := l.emptyBareHost(ctx, g.name); err != nil {
			return 0, err
		}
		if clone {
			if err := l.emptyImageCache(ctx); err != nil {
				return 0, err
			}
		}
		defer func() { err = errors.Join(err, l.Release(homeHost), l.Release(homeHost+"-guard")) }()
		begun := time.Now()
		if err := move(ctx, g); err != nil {
			return 0, err
		}
		err = cluster.Poll(ctx, time.Second, followWait, "the VM's reads are local", func() (bool, error) {
			v, err := l.vm(ctx, g.name)
			return v.Host == bareHost && v.LocalReads >= localShare, err
		})
		return time.Since(begun).Seconds(), err
	})
}

// bootReader starts a guest that reads a full disk. Anti-affinity leaves it only two hosts.
func (l *vmLab) bootReader(ctx context.Context, clone bool) (*vmGuest, error) {
	const name = "m"
	var err error
	do := func(args ...string) {
		if err == nil {
			err = l.do(ctx, args...)
		}
	}
	for _, host := range []string{"host-2", "host-3"} {
		if err == nil {
			err = l.make(ctx, "on-"+host, "--memory", "64M", "--group", "others")
		}
		do("vm", "start", "on-"+host, "--host", host)
		do("vm", "pause", "on-"+host)
	}
	do("host", "drain", bareHost)
	if err == nil {
		err = l.fillVolume(ctx, map[bool]string{false: name, true: "image"}[clone])
	}
	if clone {
		do("snapshot", "create", "image@base")
		do("volume", "clone", "image@base", name)
	}
	l.vms = append(l.vms, name)
	do(append([]string{"vm", "create", name, "--volume", name, "--apart", "others"}, l.cfg.Image.CreateFlags(guest.MemoryBytes)...)...)
	do("vm", "start", name, "--host", homeHost)
	if err != nil {
		return nil, err
	}
	g := &vmGuest{l: l, name: name}
	_, err = g.sh(ctx, randomReads)
	return g, err
}

// fillVolume creates a volume of the working set's size, and writes all of it.
func (l *vmLab) fillVolume(ctx context.Context, name string) error {
	if err := l.CreateVolume(ctx, name, workingSet, 3); err != nil {
		return err
	}
	uri, err := l.Attach(ctx, name, homeHost)
	if err != nil {
		return err
	}
	dev, err := nbdclient.Dial(ctx, uri, nil)
	if err != nil {
		return err
	}
	data := make([]byte, 4<<20)
	_, _ = rand.NewChaCha8([32]byte{}).Read(data) // never fails
	for off := 0; off < workingSet && err == nil; off += len(data) {
		_, err = dev.WriteAt(data, int64(off))
	}
	return errors.Join(err, dev.Flush(), dev.Close(), l.Detach(ctx, name))
}

// emptyImageCache restarts bareHost.
func (l *vmLab) emptyImageCache(ctx context.Context) error {
	if err := l.Restart(bareHost); err != nil {
		return err
	}
	return l.await(ctx, askEach, bareHost+" responds again", func() bool {
		var host struct{ Up, Silent bool }
		return l.Query(ctx, &host, "host", "show", bareHost) == nil && host.Up && !host.Silent
	})
}

// emptyBareHost drains the VM and its data from bareHost, and returns that host to service.
func (l *vmLab) emptyBareHost(ctx context.Context, name string) error {
	if err := errors.Join(l.awaitHealthy(ctx), l.do(ctx, "host", "drain", bareHost)); err != nil {
		return err
	}
	err := cluster.Poll(ctx, time.Second, drainWait, bareHost+" has none of the VM's data", func() (bool, error) {
		vm, verr := l.vm(ctx, name)
		v, err := l.ShowVolume(ctx, name)
		return verr == nil && err == nil && vm.Host == homeHost && vm.Step == "" &&
			!slices.ContainsFunc(v.Members, func(m cluster.Member) bool { return m.Host == bareHost || !m.InSync }), nil
	})
	return errors.Join(err, l.do(ctx, "host", "resume", bareHost))
}
