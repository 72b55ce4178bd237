// This file implements `cairn bench path`, which breaks down the latency of single operations.

package bench

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strconv"

	"github.com/cairnstore/cairn/chaos/cluster"
)

// pathIOs is how many operations are traced of each kind.
const pathIOs = 3000

// PathResult is what `cairn bench path -o json` prints.
type PathResult struct {
	Stages []string     `json:"stages"`
	Paths  []PathOfKind `json:"paths"`
}

// PathOfKind holds the means for one kind of operation at queue depth 1.
type PathOfKind struct {
	Name        string    `json:"name"`
	StagesUs    []float64 `json:"stagesUs"` // on the critical path, in the order of PathResult.Stages
	TotalUs     float64   `json:"totalUs"`
	PathWakeUps float64   `json:"wakeUpsOnThePath"` // including the client's
	WakeUps     float64   `json:"wakeUps"`          // of all servers' threads
	Calls       float64   `json:"systemCalls"`      // of all servers' threads
	CPUUs       float64   `json:"cpuUs"`            // of all servers' threads
}

// role identifies the process that a thread belongs to.
type role uint8

const (
	ofUnknown role = iota
	ofClient
	ofGateway
	ofOtherHost
)

// stages names the parts of the critical path. stageOf returns an index into it.
var stages = []string{"client", "gateway: user code", "gateway: sockets", "gateway: disk system calls", "gateway: sleep and wake-up calls",
	"other host: user code", "other host: sockets", "other host: disk system calls", "other host: sleep and wake-up calls",
	"wake-up latency", "preempted", "disk wait", "timers and other threads"}

func stageOf(r role, d activity) int {
	switch {
	case d >= waking:
		return 9 + int(d-waking)
	case r == ofUnknown:
		return len(stages) - 1
	case r == ofClient:
		return 0
	}
	return 1 + 4*int(r-ofGateway) + int(d)
}

var (
	pathWrite = job{name: "write", rw: "randwrite", block: "4k", depth: 1}
	pathFlush = job{name: "write + flush", rw: "randwrite", block: "4k", depth: 1, fsync: true}
	pathRead  = job{name: "read", rw: "randread", block: "4k", depth: 1}
)

// RunPath breaks down the latency of single operations, using a kernel trace of all threads
// involved. It measures a cluster, and qemu-nbd, whose single process counts as a gateway.
func RunPath(ctx context.Context, cfg Config) error {
	cfg.SizeBytes = placeBytes // one chunk, so that the fourth host has no replica
	if err := cfg.defaults("fio", "qemu-nbd"); err != nil {
		return err
	}
	return cfg.within(ctx, func(dir string) (result, error) {
		p := &paths{cfg: cfg, Stages: stages}
		if err := p.ofCairn(ctx, filepath.Join(dir, "c")); err != nil {
			return nil, err
		}
		return &p.PathResult, p.ofQemu(ctx, filepath.Join(dir, "qemu"))
	})
}

type paths struct {
	bench
	PathResult
}

func (p *paths) ofCairn(ctx context.Context, dir string) (err error) {
	c, err := cluster.Start(ctx, cluster.Config{Bin: p.cfg.Bin, Dir: dir, Hosts: replicas + 1})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Close()) }()
	s := &cairnSide{Cluster: c, name: "cairn"}
	if err := s.add(ctx, p.cfg.SizeBytes); err != nil {
		return err
	}
	if err := p.fill(ctx, []side{s}, nil); err != nil {
		return err
	}
	away, members, err := hostWithoutReplica(ctx, c)
	if err != nil {
		return err
	}
	on := func(host, prefix string, jobs ...job) (err error) {
		if err := c.Detach(ctx, volumeName); err != nil {
			return err
		}
		if s.uris[0], err = c.Attach(ctx, volumeName, host); err != nil {
			return err
		}
		gateway, err := s.Pid(host)
		if err != nil {
			return err
		}
		return p.follow(ctx, s, gateway, prefix, jobs...)
	}
	if err := on(members[0], "", pathWrite, pathFlush, pathRead); err != nil {
		return err
	}
	return on(away, "remote ", pathRead)
}

func (p *paths) ofQemu(ctx context.Context, dir string) (err error) {
	q, err := startExporters(ctx, "qemu-nbd", dir, []uint64{p.cfg.SizeBytes}, qemuNBD)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, q.close()) }()
	if err := p.fill(ctx, []side{q}, nil); err != nil {
		return err
	}
	return p.follow(ctx, q, pidsOf(q.programs)[0], "qemu-nbd: ", pathWrite, pathFlush, pathRead)
}

// follow traces each job after a warm-up run, because stores adapt to their load.
func (p *paths) follow(ctx context.Context, s side, gateway int, prefix string, jobs ...job) error {
	pids, err := s.pids()
	if err != nil {
		return err
	}
	for _, j := range jobs {
		p.cfg.talk("tracing %s", prefix+j.name)
		if _, err := runFio(ctx, j, s, p.cfg.SizeBytes, p.cfg.Each); err != nil {
			return err
		}
		var l timeline
		run := func() error {
			_, _, err := fio(ctx, j, append(j.args(s, p.cfg.SizeBytes, 0), "--number_ios="+strconv.Itoa(pathIOs))...)
			return err
		}
		if err := traced(pids, run, func(r io.Reader) (err error) { l, err = readTrace(r); return err }); err != nil {
			return err
		}
		roles := map[*thread]role{}
		for _, pid := range pids {
			for _, tid := range threadsOf(pid) {
				if roles[l.of(tid)] = ofOtherHost; pid == gateway {
					roles[l.of(tid)] = ofGateway
				}
			}
		}
		path, err := l.path(roles, pathIOs)
		if err != nil {
			return err
		}
		path.Name = prefix + j.name
		p.Paths = append(p.Paths, path)
	}
	return nil
}

// path averages over n operations. The client is fio's busiest thread. The first and last tenth of
// its system calls are skipped, because they include connecting and disconnecting.
func (l timeline) path(roles map[*thread]role, n int) (p PathOfKind, err error) {
	client := &thread{}
	for _, t := range l {
		if t.name == "fio" && len(t.calls) > len(client.calls) {
			client = t
		}
	}
	if len(client.calls) < n {
		return p, errors.New("the kernel trace does not contain the client's operations")
	}
	roles[client] = ofClient
	from, to := client.calls[len(client.calls)/10], client.calls[len(client.calls)*9/10]
	each := 1 / (0.8 * float64(n))
	p.StagesUs, p.TotalUs = make([]float64, len(stages)), float64(to-from)*each
	walk(client, from, to, func(t *thread, d activity, us int64) {
		if p.StagesUs[stageOf(roles[t], d)] += float64(us) * each; d == waking {
			p.PathWakeUps += each
		}
	})
	for t, r := range roles {
		if r == ofClient {
			continue
		}
		first, _ := slices.BinarySearch(t.calls, from)
		last, _ := slices.BinarySearch(t.calls, to)
		p.Calls += float64(last-first) * each
		for i := t.before(from) + 1; i < t.before(to); i++ {
			if s := t.spans[i]; s.doing == waking {
				p.WakeUps += each
			} else if s.doing < waking {
				p.CPUUs += float64(t.spans[i+1].at-s.at) * each
			}
		}
	}
	return p, nil
}

func (r *PathResult) table() string {
	return "mean latency by stage in µs: 4 KiB, queue depth 1, three replicas\n\n" +
		columns(func(w io.Writer) {
			row := func(name string, cell func(p PathOfKind) string) {
				fmt.Fprintf(w, "%-36s\t", name)
				for _, p := range r.Paths {
					fmt.Fprintf(w, "%s\t", cell(p))
				}
				fmt.Fprintln(w)
			}
			figure := func(name string, of func(p PathOfKind) float64) {
				row(name, func(p PathOfKind) string { return fmt.Sprintf("%.1f", of(p)) })
			}
			row("", func(p PathOfKind) string { return p.Name })
			for i, name := range r.Stages {
				figure(name, func(p PathOfKind) float64 { return p.StagesUs[i] })
			}
			figure("total", func(p PathOfKind) float64 { return p.TotalUs })
			figure("wake-ups on the critical path", func(p PathOfKind) float64 { return p.PathWakeUps })
			figure("wake-ups of all servers", func(p PathOfKind) float64 { return p.WakeUps })
			figure("system calls of all servers", func(p PathOfKind) float64 { return p.Calls })
			figure("CPU time of all servers", func(p PathOfKind) float64 { return p.CPUUs })
		}) +
		"\nTracing adds a fraction of a µs per event.\n"
}
