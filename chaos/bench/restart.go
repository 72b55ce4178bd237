// This file measures the I/O stall when a gateway's host process restarts.

package bench

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/ids"
)

// restartStages lists the stages of a restart. Each ends with a line in the host's log, except the
// last, which ends when the write completes. The stores are opened beside the two stages that follow.
var restartStages = []struct{ name, logs string }{
	{"old process exits, new one starts", "starting"},
	{"stores are opened", `"stores open"`},
	{"host registers with the metadata", "registered"},
	{"the volume gets a new epoch", `"volume attached"`},
	{"replicas are sealed, the write completes", ""},
}

// RestartResult is what `cairn bench restart -o json` prints.
type RestartResult struct {
	Rounds int      `json:"rounds"`
	Stages []string `json:"stages"`
	Builds []string `json:"builds"`
	// Restarts has two entries per build: after SIGKILL, then after SIGTERM.
	Restarts []Restart `json:"restarts"`
}

// Restart holds the median time that a client waits for its host's new process.
type Restart struct {
	Signal   string    `json:"signal"`
	StagesMs []float64 `json:"stagesMs"` // in the order of RestartResult.Stages; empty if the build does not log them
	TotalMs  float64   `json:"totalMs"`
}

// restartWrites are written before each signal, so that there is something to recover.
const restartWrites = 2000

// RunRestart measures how long a volume's clients wait when their host's process is killed
// or restarted, in turn with other builds.
func RunRestart(ctx context.Context, cfg Config, others []string) error {
	if err := cfg.defaults("fio"); err != nil {
		return err
	}
	return cfg.within(ctx, func(dir string) (_ result, err error) {
		b, r := &bench{cfg: cfg}, &RestartResult{Rounds: cfg.Rounds, Builds: append([]string{"this build"}, others...)}
		var sides []*cairnSide
		for i, bin := range append([]string{cfg.Bin}, others...) {
			s, serr := startCairn(ctx, cfg, filepath.Join(dir, fmt.Sprint("c", i)), twin{name: r.Builds[i], bin: bin}, cfg.SizeBytes)
			if serr != nil {
				return nil, serr
			}
			defer func() { err = errors.Join(err, s.close()) }()
			if err := b.fill(ctx, []side{s}, nil); err != nil {
				return nil, err
			}
			sides = append(sides, s)
		}
		return r, b.restarts(ctx, sides, r)
	})
}

func (b *bench) restarts(ctx context.Context, sides []*cairnSide, r *RestartResult) error {
	runs := make([][]Restart, 2*len(sides))
	for round := range b.cfg.Rounds {
		b.cfg.talk("round %d of %d", round+1, b.cfg.Rounds)
		for i := range runs {
			x, err := sides[i/2].restart(ctx, b.cfg.SizeBytes, i%2 == 0)
			if err != nil {
				return err
			}
			runs[i] = append(runs[i], x)
		}
	}
	for _, s := range restartStages {
		r.Stages = append(r.Stages, s.name)
	}
	for _, xs := range runs {
		m := Restart{Signal: xs[0].Signal, StagesMs: []float64{}, TotalMs: median(pick(xs, func(x Restart) float64 { return x.TotalMs }))}
		for i := range xs[0].StagesMs {
			m.StagesMs = append(m.StagesMs, median(pick(xs, func(x Restart) float64 { return x.StagesMs[i] })))
		}
		r.Restarts = append(r.Restarts, m)
	}
	return nil
}

// restart stops the gateway's host while a client writes at depth 1, and times the stall.
func (s *cairnSide) restart(ctx context.Context, sizeBytes uint64, kill bool) (x Restart, err error) {
	if err := errors.Join(s.WaitInSync(ctx, volumeName), linux.Sleep(ctx, time.Second)); err != nil { // a process that dies right after starting is restarted with a delay
		return x, err
	}
	end, ended := s.Restart, make(chan error, 1)
	if x.Signal = "SIGTERM"; kill {
		x.Signal, end = "SIGKILL", s.Kill
	}
	began, _ := s.write(ctx, sizeBytes, func(n int) bool { // runs until the host's exit fails a write
		if n == restartWrites {
			go func() { ended <- end(gatewayHost) }()
		}
		return true
	})
	select {
	case err = <-ended:
	case <-time.After(catchUpMaxWait):
		err = errors.New("a write failed before the host was stopped")
	}
	if err != nil {
		return x, err
	}
	answered, err := s.write(ctx, sizeBytes, func(n int) bool { return n == 0 })
	if err != nil {
		return x, err
	}
	x.TotalMs = answered.Sub(began).Seconds() * 1000
	log, err := os.ReadFile(filepath.Join(s.Dir(), "log", gatewayHost+".log"))
	x.StagesMs = stagesIn(string(log), began, answered)
	return x, err
}

// write writes blocks over a new connection, which waits in the socket's backlog while the host
// starts. It returns the time at which the last write completed.
func (s *cairnSide) write(ctx context.Context, sizeBytes uint64, more func(n int) bool) (answered time.Time, err error) {
	c, err := nbdclient.Dial(ctx, s.uris[0], nil)
	if err != nil {
		return answered, err
	}
	for n := 0; err == nil && more(n); n++ {
		if _, err = c.WriteAt(someBlock, rand.Int64N(int64(sizeBytes/ids.BlockSize))*ids.BlockSize); err == nil {
			answered = time.Now()
		}
	}
	return answered, errors.Join(err, c.Close())
}

// stagesIn returns the stage durations of the last start in a host's log, or nil if a stage is
// missing. Each stage gets the time since the stage that ended before it.
func stagesIn(log string, began, answered time.Time) (ms []float64) {
	var ends []time.Duration
	for _, stage := range restartStages {
		at := answered
		if stage.logs != "" {
			before, _, found := strings.Cut(log[max(strings.LastIndex(log, " msg="+stage.logs)-64, 0):], " msg="+stage.logs)
			stamp, _, _ := strings.Cut(before[strings.LastIndexByte(before, '\n')+1:], " ")
			var err error
			if at, err = time.Parse("time="+time.RFC3339, stamp); !found || err != nil {
				return nil
			}
		}
		ends = append(ends, max(min(at.Sub(began), answered.Sub(began)), 0))
	}
	for i, end := range ends {
		var previous time.Duration
		for j, other := range ends {
			if other < end || other == end && j < i {
				previous = max(previous, other)
			}
		}
		ms = append(ms, (end-previous).Seconds()*1000)
	}
	return ms
}

func (r *RestartResult) table() string {
	return fmt.Sprintf("write stall in ms while the volume's host process restarts, medians of %d rounds\n\n", r.Rounds) +
		columns(func(w io.Writer) {
			row := func(name string, cell func(i int, x Restart) string) {
				fmt.Fprintf(w, "%-42s\t", name)
				for i, x := range r.Restarts {
					fmt.Fprintf(w, "%s\t", cell(i, x))
				}
				fmt.Fprintln(w)
			}
			row("", func(i int, _ Restart) string { return filepath.Base(r.Builds[i/2]) })
			row("", func(_ int, x Restart) string { return x.Signal })
			for n, name := range r.Stages {
				row(name, func(_ int, x Restart) string {
					if n >= len(x.StagesMs) {
						return ""
					}
					return fmt.Sprintf("%.0f", x.StagesMs[n])
				})
			}
			row("total", func(_ int, x Restart) string { return fmt.Sprintf("%.0f", x.TotalMs) })
		})
}
