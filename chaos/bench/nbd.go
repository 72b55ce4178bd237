// This file compares cairn's NBD server alone with nbdkit and qemu-nbd.

package bench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/cairnstore/cairn/nbd"
	nbdserver "github.com/cairnstore/cairn/nbd/server"
)

var nbdJobs = []job{
	{name: "4k random write, depth 32", rw: "randwrite", block: "4k", depth: 32, target: 2, cpu: 0.6},
	{name: "4k random read, depth 32", rw: "randread", block: "4k", depth: 32, target: 2, cpu: 0.6},
	{name: "4k random write, depth 1", rw: "randwrite", block: "4k", depth: 1, target: 1.6, cpu: 0.6},
	{name: "4k random read, depth 1", rw: "randread", block: "4k", depth: 1, target: 1.6, cpu: 0.6},
	{name: "1M write, depth 4", rw: "write", block: "1M", depth: 4, target: 1.5},
	{name: "1M read, depth 4", rw: "read", block: "1M", depth: 4, target: 1.5},
}

// NBDResult is what `cairn bench nbd -o json` prints.
type NBDResult struct {
	SizeBytes uint64         `json:"sizeBytes"`
	Rounds    int            `json:"rounds"`
	RunS      float64        `json:"runSeconds"`
	Others    []string       `json:"others"` // the other servers and their settings
	Jobs      []NBDJobResult `json:"jobs"`
}

// NBDJobResult is one load on every server.
type NBDJobResult struct {
	Name    string       `json:"name"`
	Cairn   Figures      `json:"cairn"`
	Against []NBDAgainst `json:"against"` // in the order of NBDResult.Others
}

// NBDAgainst is another server's run of the same load.
type NBDAgainst struct {
	Figures  Figures `json:"figures"`
	Ratio    float64 `json:"ratio"`    // median of the per-round IOPS ratios, cairn ÷ other
	CPURatio float64 `json:"cpuRatio"` // likewise for server CPU per I/O
	Target   float64 `json:"target"`
	Met      bool    `json:"met"` // both the IOPS and the CPU target
}

// ramSide is cairn's NBD server over memory, in this process, which does
// nothing else meanwhile.
type ramSide struct {
	server *nbdserver.Server
	socket string
	served chan error
}

func startRAM(dir string, sizeBytes uint64) (*ramSide, error) {
	s := &ramSide{server: nbdserver.New(nbdserver.Config{Exports: NewRAM(sizeBytes)}), socket: filepath.Join(dir, "cairn.sock"), served: make(chan error, 1)}
	l, err := nbdserver.ListenUnix(nbdserver.Socket{Path: s.socket})
	if err != nil {
		return nil, errors.Join(err, s.server.Close(context.Background()))
	}
	go func() { s.served <- s.server.Serve(l) }()
	return s, nil
}

func (s *ramSide) label() string        { return "cairn, memory" }
func (s *ramSide) engine(int) []string  { return nbdEngine(nbd.UnixURI("v", s.socket)) }
func (s *ramSide) pids() ([]int, error) { return []int{os.Getpid()}, nil }

func (s *ramSide) close() error {
	ctx, cancel := context.WithTimeout(context.Background(), stopMaxWait)
	defer cancel()
	err := s.server.Close(ctx)
	if serr := <-s.served; !errors.Is(serr, nbdserver.ErrClosed) {
		err = errors.Join(err, serr)
	}
	return err
}

// RunNBD measures the NBD server alone. It compares cairn's, backed by memory, with nbdkit's memory
// plugin and with qemu-nbd on a raw file in the page cache. Config.Bin is not used.
func RunNBD(ctx context.Context, cfg Config) error {
	cfg.SizeBytes = cmp.Or(cfg.SizeBytes, 256<<20)
	if err := cfg.defaults("fio", "qemu-nbd", "nbdkit"); err != nil {
		return err
	}
	b := &bench{cfg: cfg}
	return cfg.within(ctx, func(dir string) (result, error) { return b.nbd(ctx, dir) })
}

func (b *bench) nbd(ctx context.Context, dir string) (r *NBDResult, err error) {
	ram, err := startRAM(dir, b.cfg.SizeBytes)
	if err != nil {
		return nil, err
	}
	sides := []side{ram}
	defer func() {
		for _, s := range sides {
			err = errors.Join(err, s.close())
		}
	}()
	sizes := []uint64{b.cfg.SizeBytes}
	p, err := startExporters(ctx, "nbdkit memory, default settings", filepath.Join(dir, "kit"), sizes, func(socket, _ string) []string {
		return []string{"nbdkit", "-f", "-U", socket, "-e", "v", "memory", fmt.Sprint(b.cfg.SizeBytes)}
	})
	if err != nil {
		return nil, err
	}
	sides = append(sides, p)
	if p, err = startExporters(ctx, "qemu-nbd on a raw file, cache=writeback aio=threads", filepath.Join(dir, "qemu"), sizes, qemuNBD); err != nil {
		return nil, err
	}
	sides = append(sides, p)
	if err := b.rounds(ctx, sides, nbdJobs); err != nil {
		return nil, err
	}
	r = &NBDResult{SizeBytes: b.cfg.SizeBytes, Rounds: b.cfg.Rounds, RunS: b.cfg.Each.Seconds()}
	for _, s := range sides[1:] {
		r.Others = append(r.Others, s.label())
	}
	for _, j := range nbdJobs {
		own := b.samples[j.name][0]
		res := NBDJobResult{Name: j.name, Cairn: figures(own)}
		for _, other := range b.samples[j.name][1:] {
			a := NBDAgainst{Figures: figures(other), Ratio: ratioOf(own, other, sample.ioPerS), CPURatio: ratioOf(own, other, sample.serverCPU), Target: j.target}
			a.Met = a.Ratio >= j.target && (j.cpu == 0 || a.CPURatio <= j.cpu)
			res.Against = append(res.Against, a)
		}
		r.Jobs = append(r.Jobs, res)
	}
	return r, nil
}

func (r *NBDResult) table() string {
	text := fmt.Sprintf("cairn's NBD server over memory, unix socket, fio's nbd engine, %d MiB, medians of %d rounds of %v\n\n",
		r.SizeBytes>>20, r.Rounds, time.Duration(r.RunS*float64(time.Second))) +
		columns(func(w io.Writer) {
			fmt.Fprintf(w, "%-*s\tIOPS\tp99 µs\tCPU µs\tfio µs\tratio\tCPU\t\t\n", nameWidth, "")
			for _, j := range r.Jobs {
				fmt.Fprintf(w, "%-*s\t%s\t\t\t\t\n", nameWidth, j.Name, j.Cairn)
				for i, a := range j.Against {
					fmt.Fprintf(w, "%-*s\t%s\t%.2f\t%.2f\t≥ %g %s\t\n", nameWidth, "  "+strings.Fields(r.Others[i])[0], a.Figures, a.Ratio, a.CPURatio, a.Target, met(a.Met))
				}
			}
		}) +
		"\nratio: cairn's IOPS ÷ the other server's; CPU: the same for server CPU per I/O, target ≤ 0.6 at " +
		"4k; fio µs: client CPU per I/O.\n"
	for _, o := range r.Others {
		text += fmt.Sprintf("against %s\n", o)
	}
	return text
}
