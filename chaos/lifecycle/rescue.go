// This file rescues all volumes from the stopped stores at the end of a round.

package lifecycle

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
)

// checkRescue stops all hosts, compares what `cairn store rescue` finds with the model, and starts them again.
func (r *round) checkRescue(ctx context.Context) error {
	help, err := r.cairn(ctx, nil, "store", "rescue", "--store", "none", "--help")
	if err != nil {
		return err
	}
	if err := inOrder(ctx, r.observe, r.flushGuests); err != nil {
		return err
	}
	stop(syscall.SIGTERM, r.hosts...)
	command := []string{"store", "rescue", "--key", defaultKey, "--key", secondKey, "--key", rareKey}
	if strings.Contains(help.out, "--no-encrypt") { // release 1.2.0 lacks it
		command = append(command, "--no-encrypt")
	}
	for _, d := range r.hosts {
		for _, path := range d.disks {
			command = append(command, "--store", path)
		}
	}
	images := map[string]image{}
	for id, v := range r.model.volumes {
		if r.usable(id) != nil && r.volumes[v.name].GetChunkCount() > 0 {
			images[v.name] = v.image
			for name, s := range v.snapshots {
				images[v.name+"@"+name] = s.image
			}
		}
	}
	for _, name := range sortedKeys(images) {
		if err := r.rescue(ctx, command, name, images[name]); err != nil {
			return err
		}
	}
	r.trace("  rescued from the stores: %v", sortedKeys(images))
	if err := r.start(r.hosts...); err != nil {
		return err
	}
	return r.settle(ctx)
}

func (r *round) rescue(ctx context.Context, command []string, name string, want image) error {
	path := filepath.Join(r.dir, "rescued")
	if _, err := r.must(ctx, slices.Concat(command, []string{name, path})...); err != nil {
		return err
	}
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	st, err := f.Stat()
	if err == nil {
		err = readAll(f, st.Size(), want, "the rescued image of "+name)
	}
	return errors.Join(err, f.Close(), os.Remove(path))
}
