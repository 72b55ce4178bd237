// This file reads and writes replay files and minimizes failing runs.

package sim

import (
	"bufio"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"
)

// WriteReplay writes what Run needs to repeat a run: the seed, the number of operations, whether
// stores compress, and one fault per line. Lines that start with # are comments.
func WriteReplay(out io.Writer, r *Result) error {
	var b strings.Builder
	fmt.Fprintf(&b, "# %s\n", r.Shape)
	if f := r.Failure; f != nil {
		fmt.Fprintf(&b, "# %s at %s: %s\n", f.Guarantee, stamp(f.At), strings.ReplaceAll(f.Text, "\n", "\n# "))
	}
	fmt.Fprintf(&b, "seed %d\nsteps %d\n", r.Config.Seed, r.Config.Steps)
	if r.Config.Compress {
		b.WriteString("compression\n")
	}
	for _, f := range r.Faults {
		fmt.Fprintln(&b, f)
	}
	_, err := io.WriteString(out, b.String())
	return err
}

// MaxReplay is the size of the largest replay file, in bytes.
const MaxReplay = 1 << 20

// ReadReplay parses the output of WriteReplay.
func ReadReplay(in io.Reader) (Config, error) {
	cfg := Config{Faults: []Fault{}}
	lines := bufio.NewScanner(in)
	for lines.Scan() {
		l := strings.TrimSpace(lines.Text())
		var err error
		switch {
		case l == "" || l[0] == '#':
		case l == "compression":
			cfg.Compress = true
		case strings.HasPrefix(l, "seed "):
			_, err = fmt.Sscanf(l, "seed %d", &cfg.Seed)
		case strings.HasPrefix(l, "steps "):
			_, err = fmt.Sscanf(l, "steps %d", &cfg.Steps)
		default:
			var f Fault
			f, err = ParseFault(l)
			cfg.Faults = append(cfg.Faults, f)
		}
		if err != nil {
			return cfg, fmt.Errorf("replay line %q: %w", l, err)
		}
	}
	if err := lines.Err(); err != nil {
		return cfg, fmt.Errorf("read the replay: %w", err)
	}
	if cfg.Seed == 0 || cfg.Steps <= 0 {
		return cfg, fmt.Errorf("not a valid replay file: seed and steps must both be above 0")
	}
	return cfg, nil
}

// Minimize searches for a smaller run that violates the same guarantee as r, with fewer operations
// and fewer, shorter faults. It makes at most tries runs.
func Minimize(r *Result, tries int) *Result {
	m := &minimizer{best: r, tries: tries}
	if r.Failure == nil {
		return r
	}
	m.cut()
	for n := max(len(m.best.Faults)/2, 1); ; n /= 2 {
		m.without(n)
		if n <= 1 || m.tries <= 0 {
			break
		}
	}
	m.cut()
	m.shorter()
	return m.best
}

type minimizer struct {
	best  *Result
	tries int
}

// try runs with the given steps and faults, and keeps the result if it violates the same guarantee.
func (m *minimizer) try(steps int, faults []Fault) bool {
	if m.tries <= 0 {
		return false
	}
	m.tries--
	cfg := m.best.Config
	cfg.Steps, cfg.Faults = steps, faults
	r := Run(cfg)
	if r.Failure == nil || r.Failure.Guarantee != m.best.Failure.Guarantee {
		return false
	}
	m.best = r
	return true
}

// cut truncates the workload at the failure, if the run failed during the workload.
func (m *minimizer) cut() {
	if b := m.best.Stats.Begun; b < m.best.Config.Steps && b > 0 {
		m.try(b, slices.DeleteFunc(slices.Clone(m.best.Faults), func(f Fault) bool { return f.At > b }))
	}
}

// without tries removing n faults at a time.
func (m *minimizer) without(n int) {
	for at := 0; at < len(m.best.Faults); {
		f := m.best.Faults
		if !m.try(m.best.Config.Steps, slices.Concat(f[:at], f[min(at+n, len(f)):])) {
			at += n
		}
	}
}

// shorter tries halving the duration of each fault.
func (m *minimizer) shorter() {
	for i := range m.best.Faults {
		for m.best.Faults[i].For > 10*time.Millisecond {
			f := slices.Clone(m.best.Faults)
			f[i].For /= 2
			if !m.try(m.best.Config.Steps, f) {
				break
			}
		}
	}
}
