// This file exports volumes, also beside a writing guest.

package lifecycle

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/meta/state"
)

// streamMax is the largest volume that is exported to standard output beside a guest. An export reads four
// windows at once, and the next only after it has written the holes before, so the guest has time to write in between.
const streamMax = 192 << 20

func planExport(r *round, a []string) *command {
	v, file := r.usable(a[0]), filepath.Join(r.dir, "export.raw")
	if v == nil {
		return nil
	}
	c := &command{volumes: a[:1], always: true, scratch: file, cleanup: func(ctx context.Context) error { return r.dropExportSnapshots(ctx, a[0]) }}
	c.busy = r.hasSafeCopies && r.holder(a[0]) != "" && !r.impaired() && !r.seen(a[0]).Parting // otherwise it may get no snapshot
	if c.busy && v.size <= streamMax {
		file = "-"
	}
	c.args = r.decrypting("volume", "export", v.name, file)
	what := "the export of " + v.name
	c.instant = func(out string, before image, writes []write) error {
		return checkInstant(before, writes, what, func(want image) error {
			if file == "-" {
				return readAll(strings.NewReader(out), int64(len(out)), want, what)
			}
			return readFile(file, want, what)
		})
	}
	return c
}

// decrypting returns the arguments of a command that may copy encrypted data to unencrypted storage.
func (r *round) decrypting(args ...string) []string {
	if r.hasSafeCopies {
		return append(args, "--no-encrypt")
	}
	return args
}

// checkInstant requires that a copy has an image with the first few of the writes, and none of the others.
// read compares the copy as readAll does.
func checkInstant(before image, writes []write, what string, read func(image) error) error {
	got := before.copy()
	for _, w := range writes {
		for _, offset := range w.offsets() {
			got.contents.allow(offset, w.value)
		}
	}
	if err := read(got); err != nil { // this leaves one value for each block
		return err
	}
	then := before.copy().contents
	for i := 0; ; i++ {
		same := true
		for offset, value := range got.contents {
			if same = slices.Contains(then.at(offset), value[0]); !same {
				break
			}
		}
		switch {
		case same:
			return nil
		case i == len(writes):
			return violated(data, "%s is not of one instant: it has one of the guest's %d writes, and lacks an earlier one", what, len(writes))
		}
		writes[i].applyTo(then)
	}
}

// dropExportSnapshots deletes what a killed export has left, because its lease would outlast many steps.
func (r *round) dropExportSnapshots(ctx context.Context, id string) error {
	return r.eventually(ctx, func() error {
		if err := r.observe(ctx); err != nil {
			return final(err)
		}
		for _, l := range r.seen(id).GetLayers() {
			if l.Owner == state.OwnerExport {
				res, err := r.cairn(ctx, nil, "snapshot", "rm", r.seen(id).Name+"@"+l.Name, "--force")
				if err != nil {
					return final(err)
				}
				return violated(progress, "the snapshot of an export stays after %v", res) // unless the next look misses it
			}
		}
		return nil
	})
}

// verifyExport reads a volume without leaving it attached.
func (r *round) verifyExport(ctx context.Context, name string, want image) error {
	file := filepath.Join(r.dir, "verify.raw")
	args := r.decrypting("volume", "export", name, file)
	if r.hasSafeCopies {
		args = append(args, "--accept-loss") // the model knows what a loss may have changed
	}
	if _, err := r.insist(ctx, args...); err != nil {
		return err
	}
	return errors.Join(readFile(file, want, name), os.Remove(file))
}
