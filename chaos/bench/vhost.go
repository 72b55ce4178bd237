// This file compares the two transports of a VM's disk: vhost-user-blk, and QEMU's block layer with NBD.

package bench

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/virtio"
	"github.com/cairnstore/cairn/vmhook/machine"
)

// vhostJobs have targets relative to the same volume through QEMU and NBD. Both transports pay alike for the
// replication and the syncs of a write, so even a minimal server with three replicas gains only about 1.7, 1.5 and
// 1.55 times in the three kinds of writes. Their targets are 0.9 of that. So is the target of reads at depth 1,
// which mostly wait for the driver to wake up: a volume that only copies from memory gains about 4.7 times
// (BenchmarkRead in nbd/vhost).
var vhostJobs = []virtioJob{
	{name: "4k random write, depth 32", kind: virtio.Write, bytes: 4 << 10, depth: 32, target: 1.5},
	{name: "4k random write, depth 1", kind: virtio.Write, bytes: 4 << 10, depth: 1, target: 1.3},
	{name: "4k write + flush", kind: virtio.Write, bytes: 4 << 10, depth: 1, flush: true, target: 1.4},
	{name: "4k random read, depth 32", kind: virtio.Read, bytes: 4 << 10, depth: 32, target: 3.5},
	{name: "4k random read, depth 1", kind: virtio.Read, bytes: 4 << 10, depth: 1, target: 4.2},
	{name: "1M read, depth 4", kind: virtio.Read, bytes: 1 << 20, depth: 4, inOrder: true, target: 2},
}

// VhostResult is what `cairn bench vhost -o json` prints.
type VhostResult struct {
	SizeBytes uint64           `json:"sizeBytes"`
	Rounds    int              `json:"rounds"`
	RunS      float64          `json:"runSeconds"`
	Jobs      []VhostJobResult `json:"jobs"`
}

// VhostJobResult is one load over both transports. The server CPU of both includes the cluster, and
// that of NBD also QEMU's block layer.
type VhostJobResult struct {
	Name      string  `json:"name"`
	VhostUser Figures `json:"vhostUser"`
	NBD       Figures `json:"nbd"`
	Ratio     float64 `json:"ratio"` // median of the per-round IOPS ratios, vhost-user-blk ÷ NBD
	Target    float64 `json:"target"`
	Met       bool    `json:"met"`
}

// RunVhost measures one volume over both transports, in turns. If nbdProgram is not empty, the NBD side is
// a cluster of that build.
func RunVhost(ctx context.Context, cfg Config, nbdProgram string) error {
	if err := cfg.defaults(machine.QEMU, "qemu-storage-daemon"); err != nil {
		return err
	}
	b := &bench{cfg: cfg}
	return cfg.within(ctx, func(dir string) (result, error) { return b.vhost(ctx, dir, nbdProgram) })
}

// guestSide is a stand-in for a guest, and the processes that serve it.
type guestSide struct {
	*virtio.Machine
	cluster *cairnSide
	pids    []int
}

func (b *bench) vhost(ctx context.Context, dir, nbdProgram string) (_ *VhostResult, err error) {
	c, err := startCairn(ctx, b.cfg, filepath.Join(dir, "cluster"), twin{}, b.cfg.SizeBytes)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, c.close()) }()
	sides := [2]guestSide{{cluster: c}, {cluster: c}}
	if nbdProgram != "" {
		if sides[1].cluster, err = startCairn(ctx, b.cfg, filepath.Join(dir, "other"), twin{bin: nbdProgram}, b.cfg.SizeBytes); err != nil {
			return nil, err
		}
		defer func() { err = errors.Join(err, sides[1].cluster.close()) }()
	}
	for i := range sides {
		if sides[i].Machine, err = virtio.New(virtio.Config{DataBytes: virtioDataBytes, Queues: 1}); err != nil {
			return nil, err
		}
		defer func() { err = errors.Join(err, sides[i].Close()) }()
	}
	if err := replaceQEMU(ctx, c, sides[0].Machine); err != nil {
		return nil, err
	}
	socket := filepath.Join(dir, "qemu.sock")
	qemu, err := startProgram(ctx, "qemu-storage-daemon", "unix", socket, storageDaemon(filepath.Join(sides[1].cluster.Dir(), gatewayHost, "nbd.sock"), socket)...)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, stopProgram(qemu)) }()
	conn, err := net.DialUnix("unix", nil, &net.UnixAddr{Name: socket})
	if err == nil {
		err = sides[1].Connect(conn)
	}
	for i := 0; err == nil && i < len(sides); i++ {
		sides[i].pids, err = sides[i].cluster.pids()
	}
	if err != nil {
		return nil, err
	}
	sides[1].pids = append(sides[1].pids, qemu.Pid())
	return b.vhostTurns(ctx, sides)
}

// replaceQEMU connects m to the host's back end. A host serves vhost-user-blk only to its VMs, so m takes
// over the socket of a paused VM, and the host is restarted to make it connect there.
func replaceQEMU(ctx context.Context, c *cairnSide, m *virtio.Machine) error {
	const vm = "bench"
	for _, args := range [][]string{
		{"vm", "create", vm, "--volume", volumeName, "--transport", "vhost-user", "--memory", "64M"},
		{"vm", "start", vm, "--host", gatewayHost},
		{"vm", "pause", vm},
	} {
		if _, err := c.Cairn(ctx, args...); err != nil {
			return err
		}
	}
	socket := machine.VhostSocket(filepath.Join(c.Dir(), gatewayHost, "vm"), vm, volumeName)
	if err := os.Remove(socket); err != nil {
		return err
	}
	l, err := net.ListenUnix("unix", &net.UnixAddr{Name: socket})
	if err != nil {
		return err
	}
	if err := errors.Join(l.SetDeadline(time.Now().Add(startMaxWait)), c.Restart(gatewayHost)); err != nil {
		return errors.Join(err, l.Close())
	}
	conn, err := l.AcceptUnix()
	if err = errors.Join(err, l.Close()); err != nil {
		return fmt.Errorf("the host does not connect to the VM's disk: %w", err)
	}
	return m.Connect(conn)
}

// storageDaemon returns a command that exports the volume through the block nodes that a VM's QEMU has.
func storageDaemon(nbdSocket, socket string) []string {
	quote := func(path string) string { return strings.ReplaceAll(path, ",", ",,") }
	return []string{"qemu-storage-daemon",
		"--blockdev", "driver=nbd,node-name=nbd,cache.direct=on,export=" + volumeName + ",server.type=unix,server.path=" + quote(nbdSocket),
		"--blockdev", "driver=raw,node-name=raw,cache.direct=on,file=nbd",
		"--export", "type=vhost-user-blk,id=disk,node-name=raw,writable=on,addr.type=unix,addr.path=" + quote(socket)}
}

func (b *bench) vhostTurns(ctx context.Context, sides [2]guestSide) (*VhostResult, error) {
	b.cfg.talk("filling the volume")
	whole := virtioJob{kind: virtio.Write, bytes: 1 << 20, depth: 4, inOrder: true}
	for _, s := range sides {
		if _, err := whole.run(ctx, s, b.cfg.SizeBytes, 0); err != nil {
			return nil, err
		}
		if err := s.cluster.WaitInSync(ctx, volumeName); err != nil {
			return nil, err
		}
	}
	whole.kind = virtio.Read
	// Housekeeping must not slow a run, and reads find their data cached. That takes two warm-ups, of
	// which the first can make the stores defragment the data.
	prepare := func(j virtioJob, s guestSide) error {
		warmUp := func() (err error) {
			if j.kind == virtio.Read {
				_, err = whole.run(ctx, s, b.cfg.SizeBytes, 0)
			}
			return err
		}
		if err := warmUp(); err != nil {
			return err
		}
		if _, err := awaitIdle(ctx, s.cluster); err != nil {
			return err
		}
		return warmUp()
	}
	samples := make([][2][]sample, len(vhostJobs))
	for round := range b.cfg.Rounds {
		for i, j := range vhostJobs {
			b.cfg.talk("round %d of %d: %s", round+1, b.cfg.Rounds, j.name)
			for _, k := range order(len(sides), round) {
				if err := prepare(j, sides[k]); err != nil {
					return nil, err
				}
				s, err := j.run(ctx, sides[k], b.cfg.SizeBytes, b.cfg.Each)
				if err != nil {
					return nil, fmt.Errorf("%s: %w", j.name, err)
				}
				samples[i][k] = append(samples[i][k], s)
				if j.kind == virtio.Write && sides[0].cluster != sides[1].cluster { // prepare waits only for the other
					if _, err := awaitIdle(ctx, sides[k].cluster); err != nil {
						return nil, err
					}
				}
			}
		}
	}
	r := &VhostResult{SizeBytes: b.cfg.SizeBytes, Rounds: b.cfg.Rounds, RunS: b.cfg.Each.Seconds()}
	for i, j := range vhostJobs {
		own, other := samples[i][0], samples[i][1]
		ratio := ratioOf(own, other, sample.ioPerS)
		r.Jobs = append(r.Jobs, VhostJobResult{Name: j.name, VhostUser: figures(own), NBD: figures(other), Ratio: ratio, Target: j.target, Met: ratio >= j.target})
	}
	return r, nil
}

func (r *VhostResult) table() string {
	return fmt.Sprintf("a VM's disk over vhost-user-blk, %d replicas, %d MiB, medians of %d rounds of %v\n\n",
		replicas, r.SizeBytes>>20, r.Rounds, time.Duration(r.RunS*float64(time.Second))) +
		columns(func(w io.Writer) {
			fmt.Fprintf(w, "%-*s\tIOPS\tp99 µs\tCPU µs\tdriver µs\tratio\t\t\t\n", nameWidth, "")
			for _, j := range r.Jobs {
				fmt.Fprintf(w, "%-*s\t%s\t%.2f\t%s\t\n", nameWidth, j.Name, j.VhostUser, j.Ratio, verdict("≥", j.Target, j.Met))
				fmt.Fprintf(w, "%-*s\t%s\t\t\t\t\n", nameWidth, "  through QEMU and NBD", j.NBD)
			}
		}) +
		"\nratio: IOPS over vhost-user-blk ÷ IOPS through QEMU and NBD. CPU µs: the cluster's and QEMU's, per I/O.\n" +
		"A driver in this process stands in for the guest, and qemu-storage-daemon for QEMU. A run of writes ends with a flush.\n"
}
