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

	nbdclient "github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/linux"
)

// restartStages end with a line of the host's log; one more ends with the answer.
var restartStages = []struct{ name, logs string }{
	{"the old process ends, a new one starts", "starting"},
	{"stores are opened", `"stores open"`},
	{"metadata hears of the host", "registered"},
	{"the volume gets a new epoch", `"volume attached"`},
	{"copies are sealed, the write is answered", ""},
}

// RestartResult is what `cairn bench restart -o json` prints.
type RestartResult struct {
	Rounds int      `json:"rounds"`
	Stages []string `json:"stages"`
	Builds []string `json:"builds"`
	// Of each build: after SIGKILL, then after SIGTERM.
	Restarts []Restart `json:"restarts"`
}

// Restart is how long a client waits for the next process of its host, medians.
type Restart struct {
	Signal   string    `json:"signal"`
	StagesMs []float64 `json:"stagesMs"` // in the order of RestartResult.Stages; none of a build that does not log them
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

// restart ends the gateway's host under a client that writes one block after the other, and
// times the longest wait for an answer.
func (s *cairnSide) restart(ctx context.Context, sizeBytes uint64, kill bool) (x Restart, err error) {
	if err := errors.Join(s.WaitInSync(ctx, volumeName), linux.Sleep(ctx, time.Second)); err != nil { // one that dies young is started later
		return x, err
	}
	end, ended := s.Restart, make(chan error, 1)
	if x.Signal = "SIGTERM"; kill {
		x.Signal, end = "SIGKILL", s.Kill
	}
	began, _ := s.write(ctx, sizeBytes, func(n int) bool { // until the host's end is its error
		if n == restartWrites {
			go func() { ended <- end(gatewayHost) }()
		}
		return true
	})
	select {
	case err = <-ended:
	case <-time.After(catchUpMaxWait):
		err = errors.New("a write has failed before the host was told to end")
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

// write writes blocks over a new connection, which waits in the socket's queue for a host
// that starts. It says when the last one was answered.
func (s *cairnSide) write(ctx context.Context, sizeBytes uint64, more func(n int) bool) (answered time.Time, err error) {
	c, err := nbdclient.Dial(ctx, s.uris[0], nil)
	if err != nil {
		return answered, err
	}
	block := make([]byte, ids.BlockSize)
	for n := 0; err == nil && more(n); n++ {
		if _, err = c.WriteAt(block, rand.Int64N(int64(sizeBytes/ids.BlockSize))*ids.BlockSize); err == nil {
			answered = time.Now()
		}
	}
	return answered, errors.Join(err, c.Close())
}

// stagesIn finds the last start in a host's log; nil if a stage is missing.
func stagesIn(log string, began, answered time.Time) (ms []float64) {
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
		ms, began = append(ms, max(at.Sub(began).Seconds()*1000, 0)), at
	}
	return ms
}

func (r *RestartResult) table() string {
	return fmt.Sprintf("ms from the last write that a volume's host answers to the first of its next process, medians of %d rounds\n\n", r.Rounds) +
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
			row("in all", func(_ int, x Restart) string { return fmt.Sprintf("%.0f", x.TotalMs) })
		})
}
