package workload

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"time"
)

// Image is the name under which `.ci/provide kubernetes` packs the command writer.
const Image = "cairn.test/writer:1"

// Pod is one run of a container.
type Pod struct {
	Ledger     string // URL; may be empty
	Name       string
	Node       string
	Generation uint64    // the volume must hold at least this one
	Log        io.Writer // gets one line for each report

	run     string
	reports int
}

// Write verifies all that was flushed to path under the pod's name, and then writes a generation in
// every interval. It returns nil when ctx ends.
func (p *Pod) Write(ctx context.Context, path string, interval time.Duration) error {
	err := p.use(ctx, path, p.Name, os.O_RDWR|os.O_CREATE, func(v *volume) error {
		flushed, err := p.report(ctx, report{Event: started})
		if err != nil {
			return err
		}
		if err := v.persist(); err != nil {
			return err
		}
		generation, err := v.verify(max(flushed, p.Generation))
		for event := verified; err == nil; event = wrote {
			if err := p.progress(ctx, v, event, generation); err != nil {
				return err
			}
			if err := sleep(ctx, interval); err != nil {
				return err
			}
			generation++
			err = v.write(generation)
		}
		return err
	})
	if errors.Is(err, context.Canceled) {
		return nil
	}
	return err
}

// Verify checks that each path holds the data of the writer named source. It changes nothing.
func (p *Pod) Verify(ctx context.Context, source string, paths ...string) error {
	if _, err := p.report(ctx, report{Event: started}); err != nil {
		return err
	}
	var all error
	for _, path := range paths {
		all = errors.Join(all, p.use(ctx, path, source, os.O_RDONLY, func(v *volume) error {
			generation, err := v.verify(p.Generation)
			if err != nil {
				return err
			}
			return p.progress(ctx, v, verified, generation)
		}))
	}
	return all
}

// use calls f with the open volume, and reports any error.
func (p *Pod) use(ctx context.Context, path, name string, mode int, f func(*volume) error) error {
	v, err := open(path, name, mode)
	if err == nil {
		err = f(v)
		if closed := v.close(); closed != nil && (err == nil || errors.Is(err, context.Canceled)) {
			err = closed
		}
	}
	if err == nil || errors.Is(err, context.Canceled) {
		return err
	}
	r := report{Event: ioError, Error: fmt.Sprintf("%s: %v", path, err)}
	if errors.Is(err, ErrData) {
		r.Event = failed
	}
	// A pod that is being stopped still reports its error.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Minute)
	defer cancel()
	_, unsent := p.report(ctx, r)
	return errors.Join(err, unsent)
}

func (p *Pod) progress(ctx context.Context, v *volume, event string, generation uint64) error {
	size, err := v.size()
	if err == nil {
		_, err = p.report(ctx, report{Event: event, Generation: generation, Size: size})
	}
	return err
}

// report logs r, and repeats it until the ledger answers with the newest flushed generation.
func (p *Pod) report(ctx context.Context, r report) (flushed uint64, err error) {
	if p.run == "" {
		p.run = rand.Text()
	}
	p.reports++
	r.Name, r.Node, r.Run, r.Number = p.Name, p.Node, p.run, p.reports
	fmt.Fprintln(p.Log, r)
	if p.Ledger == "" {
		return 0, nil
	}
	for {
		if flushed, err = p.send(ctx, r); err == nil {
			return flushed, nil
		}
		fmt.Fprintln(p.Log, "retrying:", err)
		if err := sleep(ctx, time.Second); err != nil {
			return 0, err
		}
	}
}

var direct = &http.Client{Transport: &http.Transport{}, Timeout: 30 * time.Second}

func (p *Pod) send(ctx context.Context, r report) (flushed uint64, err error) {
	body, err := json.Marshal(r)
	if err != nil {
		return 0, err
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, p.Ledger, bytes.NewReader(body))
	if err != nil {
		return 0, err
	}
	answer, err := direct.Do(request)
	if err != nil {
		return 0, err
	}
	defer answer.Body.Close()
	if answer.StatusCode != http.StatusOK {
		return 0, fmt.Errorf("the ledger answered %s", answer.Status)
	}
	err = json.NewDecoder(answer.Body).Decode(&flushed)
	return flushed, err
}

func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
	return ctx.Err()
}
