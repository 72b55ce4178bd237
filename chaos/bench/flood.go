// This file measures what an administrator notices while one tenant floods the cluster.

package bench

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"net/http/cookiejar"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/internal/linux"
)

const (
	floodTarget = 2                     // an administrator's median latency in the flood, as a multiple of that without it
	probePause  = 20 * time.Millisecond // between the administrator's operations
	floodCalm   = 6 * time.Second       // after a flood, for the tenant's work to end and its burst allowance to return
)

// FloodResult is what `cairn bench flood -o json` prints.
type FloodResult struct {
	Operations []FloodLatency `json:"operations"`

	// What the tenant got, per second of flood.
	HTTPAnswered float64 `json:"httpAnsweredPerSecond"`
	HTTPRefused  float64 `json:"httpRefusedPerSecond"`
	GRPCAnswered float64 `json:"grpcAnsweredPerSecond"`

	// The volumes that the administrator created, and for how many the logs have an entry at the end.
	Changes    int `json:"changes"`
	AuditLines int `json:"auditLines"`
	Events     int `json:"events"`
}

// FloodLatency is the latency of one of the administrator's operations.
type FloodLatency struct {
	Name         string  `json:"name"`
	IdleMs       float64 `json:"idleMs"` // median
	FloodedMs    float64 `json:"floodedMs"`
	FloodedMaxMs float64 `json:"floodedMaxMs"`
	Ratio        float64 `json:"ratio"` // the median of the rounds' ratios of medians
}

// probe is an operation of the administrator.
type probe struct {
	name string
	run  func(context.Context) error
	ms   [2][][]float64 // idle and flooded; the samples of each round
}

type floodBench struct {
	cfg     Config
	c       *cluster.Cluster
	nodes   []string // the URLs of the consoles
	console *http.Client
	tenant  *flooder
	probes  []*probe
	created int
}

// RunFlood alternates idle phases with phases in which a tenant floods the cluster.
func RunFlood(ctx context.Context, cfg Config) error {
	if err := cfg.defaults(); err != nil {
		return err
	}
	if cfg.Rounds < 1 {
		return errors.New("--rounds must be at least 1")
	}
	return cfg.within(ctx, func(dir string) (_ result, err error) {
		c, err := cluster.Start(ctx, cluster.Config{Bin: cfg.Bin, Dir: filepath.Join(dir, "c")})
		if err != nil {
			return nil, err
		}
		defer func() { err = errors.Join(err, c.Close()) }()
		b := &floodBench{cfg: cfg, c: c}
		if err := b.prepare(ctx); err != nil {
			return nil, err
		}
		for round := range cfg.Rounds {
			cfg.talk("round %d of %d", round+1, cfg.Rounds)
			if err := b.measure(ctx, 0); err != nil {
				return nil, err
			}
			if err := b.tenant.during(ctx, func() error { return b.measure(ctx, 1) }); err != nil {
				return nil, fmt.Errorf("during the flood: %w", err)
			}
			if err := linux.Sleep(ctx, min(floodCalm, cfg.Each)); err != nil {
				return nil, err
			}
		}
		return b.sumUp(ctx)
	})
}

// prepare creates the tenant, and logs the administrator in to the first node's console.
func (b *floodBench) prepare(ctx context.Context) error {
	var layout struct{ Meta []struct{ HTTP string } }
	text, err := os.ReadFile(filepath.Join(b.c.Dir(), "cluster.json"))
	if err == nil {
		err = json.Unmarshal(text, &layout)
	}
	if err != nil {
		return err
	}
	for _, m := range layout.Meta {
		b.nodes = append(b.nodes, "http://"+m.HTTP)
	}
	if b.tenant, err = newFlooder(ctx, b.c, b.nodes); err != nil {
		return err
	}
	token, err := b.c.Cairn(ctx, "api", "token", "bench-admin", "--role", "admin")
	if err != nil {
		return err
	}
	jar, err := cookiejar.New(nil)
	if err != nil {
		return err
	}
	b.console = &http.Client{Jar: jar, Transport: &http.Transport{}, Timeout: time.Minute}
	command := func(ctx context.Context, args ...string) error { _, err := b.c.Cairn(ctx, args...); return err }
	b.probes = []*probe{
		{name: "cairn status", run: func(ctx context.Context) error { return command(ctx, "status") }},
		{name: "cairn volume ls", run: func(ctx context.Context) error { return command(ctx, "volume", "ls") }},
		{name: "cairn volume create", run: func(ctx context.Context) error { return b.c.CreateVolume(ctx, b.newName(), 1<<20, 3) }},
		{name: "cairn volume rm", run: func(ctx context.Context) error { return command(ctx, "volume", "rm", "--now", probeName(b.created)) }},
		{name: "console: overview", run: func(ctx context.Context) error { return b.ask(ctx, "GET", "/summary", "") }},
		{name: "console: volumes", run: func(ctx context.Context) error { return b.ask(ctx, "GET", "/volumes", "") }},
		{name: "console: create a volume", run: func(ctx context.Context) error { return b.ask(ctx, "POST", "/volumes", newVolumeBody(b.newName())) }},
		{name: "console: remove a volume", run: func(ctx context.Context) error {
			return b.ask(ctx, "DELETE", "/volumes/"+probeName(b.created)+"?keep=0s", "")
		}},
	}
	return b.ask(ctx, "POST", "/login", fmt.Sprintf(`{"token":%q}`, strings.TrimSpace(token)))
}

func probeName(n int) string { return fmt.Sprintf("probe-%06d", n) }

var probeNames = regexp.MustCompile(`probe-\d{6}`)

func (b *floodBench) newName() string {
	b.created++
	return probeName(b.created)
}

// ask makes a request as the console does, and fails unless it succeeds.
func (b *floodBench) ask(ctx context.Context, method, path, body string) error {
	code, answer, err := httpCall(ctx, b.console, method, b.nodes[0], path, body, "Cairn-Session", "bench")
	if err == nil && code != http.StatusOK {
		err = fmt.Errorf("%s %s returned status %d: %s", method, path, code, answer)
	}
	return err
}

// measure runs the administrator's operations in turn for one phase.
func (b *floodBench) measure(ctx context.Context, phase int) error {
	for _, p := range b.probes {
		p.ms[phase] = append(p.ms[phase], nil)
	}
	for end := time.Now().Add(b.cfg.Each); time.Now().Before(end); {
		for _, p := range b.probes {
			began := time.Now()
			if err := p.run(ctx); err != nil {
				return err
			}
			samples := &p.ms[phase][len(p.ms[phase])-1]
			*samples = append(*samples, time.Since(began).Seconds()*1000)
			if err := linux.Sleep(ctx, probePause); err != nil {
				return err
			}
		}
	}
	return nil
}

func (b *floodBench) sumUp(ctx context.Context) (*FloodResult, error) {
	b.console.CloseIdleConnections()
	t, seconds := b.tenant, b.tenant.flooded.Seconds()
	r := &FloodResult{Changes: b.created, HTTPAnswered: float64(t.answered.Load()) / seconds, HTTPRefused: float64(t.refused.Load()) / seconds, GRPCAnswered: float64(t.calls.Load()) / seconds}
	for _, p := range b.probes {
		idle, flooded := slices.Concat(p.ms[0]...), slices.Concat(p.ms[1]...)
		r.Operations = append(r.Operations, FloodLatency{p.name, median(idle), median(flooded), slices.Max(flooded), ratioOf(p.ms[1], p.ms[0], median)})
	}
	var events []struct{ What string }
	if err := b.c.Query(ctx, &events, "events", "--last", "1000000"); err != nil {
		return nil, err
	}
	inEvents, inAudit := map[string]bool{}, map[string]bool{}
	for _, e := range events {
		if name := probeNames.FindString(e.What); name != "" && strings.Contains(e.What, "created") {
			inEvents[name] = true
		}
	}
	err := filepath.WalkDir(b.c.Dir(), func(path string, d fs.DirEntry, err error) error {
		if errors.Is(err, fs.ErrNotExist) { // the cluster is running
			return nil
		} else if err != nil || !strings.HasPrefix(d.Name(), "audit.log") {
			return err
		}
		text, err := os.ReadFile(path)
		for line := range bytes.Lines(text) {
			if name := probeNames.Find(line); name != nil && bytes.Contains(line, []byte("create_volume")) {
				inAudit[string(name)] = true
			}
		}
		return err
	})
	r.Events, r.AuditLines = len(inEvents), len(inAudit)
	return r, err
}

func (r *FloodResult) table() string {
	return columns(func(w io.Writer) {
		fmt.Fprintf(w, "%-*s\tidle ms\tflooded ms\tlongest ms\tratio\ttarget\t\t\n", nameWidth, "administrator")
		for _, o := range r.Operations {
			fmt.Fprintf(w, "%-*s\t%.1f\t%.1f\t%.0f\t%.2f\t%s\t\n", nameWidth, o.Name, o.IdleMs, o.FloodedMs, o.FloodedMaxMs, o.Ratio, verdict("≤", floodTarget, o.Ratio <= floodTarget))
		}
	}) + fmt.Sprintf("\nPer second, the tenant got %.0f HTTP responses, %.0f HTTP refusals and %.0f gRPC replies.\n"+
		"Of the administrator's %d new volumes, %d are in the audit log and %d in the event log: %s\n",
		r.HTTPAnswered, r.HTTPRefused, r.GRPCAnswered, r.Changes, r.AuditLines, r.Events, met(r.AuditLines == r.Changes && r.Events == r.Changes))
}
