// This file runs batches of replays for the command line, and reads and writes their files.

package place

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/cairnstore/cairn/internal/text"
	"github.com/cairnstore/cairn/proto/status"
)

// ReadResults reads results that earlier runs printed with -o json.
func ReadResults(files []string) (rs []*Result, err error) {
	for _, f := range files {
		b, err := text.ReadFile(f)
		if err != nil {
			return nil, err
		}
		var some []*Result
		if err := json.Unmarshal(b, &some); err != nil {
			return nil, fmt.Errorf("results in %s: %w", f, err)
		}
		rs = append(rs, some...)
	}
	return rs, nil
}

// ReplayAll replays each trace under the named policies. If ctx ends, it abandons the running
// replay, which holds only memory and ends with the process.
func ReplayAll(ctx context.Context, traces []func() (*Trace, error), names []string, tell func(*Result)) ([]*Result, error) {
	var rs []*Result
	done := make(chan error, 1)
	go func() {
		for _, make := range traces {
			t, err := make()
			if err == nil {
				err = Compare(t, names, func(r *Result) { rs = append(rs, r); tell(r) })
			}
			if err != nil {
				done <- err
				return
			}
		}
		done <- nil
	}()
	select {
	case err := <-done:
		return rs, err
	case <-ctx.Done():
		return nil, fmt.Errorf("the simulation was interrupted: %w", ctx.Err())
	}
}

// Traces returns one constructor per trace, so that they can be built one at a time: a large trace
// takes hundreds of megabytes.
func Traces(name string, sizes []int, seed uint64) (out []func() (*Trace, error), err error) {
	if name == "-" {
		name = "/dev/stdin"
	}
	names := strings.Split(name, ",")
	if name == "all" {
		names = Names
	} else if f, oerr := os.Open(name); oerr == nil {
		t, rerr := Read(f, filepath.Base(name))
		if err := errors.Join(rerr, f.Close()); err != nil {
			return nil, status.Errorf(status.Invalid, "%w", err)
		}
		return append(out, func() (*Trace, error) { return t, nil }), nil
	}
	for _, n := range sizes {
		if n < 1 || n > 100_000 {
			return nil, status.Errorf(status.Invalid, "--hosts %d is out of range: use 1 to 100,000", n)
		}
		for _, name := range names {
			out = append(out, func() (*Trace, error) { return Synthetic(name, n, seed) })
		}
	}
	if len(out) == 0 {
		return nil, status.Errorf(status.Invalid, "--hosts needs at least one cluster size")
	}
	if _, err := Synthetic(names[0], 1, seed); err != nil {
		return nil, status.Errorf(status.Invalid, "%w", err)
	}
	return out, nil
}

// WriteTrace builds a trace and writes it to a file.
func WriteTrace(path string, make func() (*Trace, error)) error {
	t, err := make()
	if err != nil {
		return err
	}
	return writeFile(path, t.Write)
}

func writeFile(path string, write func(io.Writer) error) error {
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	return errors.Join(write(f), f.Close())
}

// WriteDocs writes all results as a table and plots.
func WriteDocs(dir string, rs []*Result) error {
	dir = filepath.Join(dir, "placement")
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	err := writeFile(filepath.Join(dir, "results.md"), func(w io.Writer) error { return Markdown(w, rs) })
	sizes := map[int]bool{}
	for _, r := range rs {
		sizes[r.Hosts] = true
	}
	for n := range sizes {
		for name, fig := range Figures {
			err = errors.Join(err, writeFile(filepath.Join(dir, fmt.Sprintf("%s-%d.svg", name, n)), func(w io.Writer) error {
				return Plot(w, fmt.Sprintf("%s, %d hosts", fig.Title, n), fig.Unit, rs, n, fig.Of)
			}))
		}
	}
	return err
}
