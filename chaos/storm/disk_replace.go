// This file replaces a host's disks with empty ones or with earlier copies.

package storm

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"

	"github.com/cairnstore/cairn/proto/status"
)

// storeRow is a row of `cairn store ls`.
type storeRow struct {
	ID      string `json:"id"`
	Host    string `json:"host"`
	State   string `json:"state"`
	Retired bool   `json:"retired"`
}

// stores lists the stores of a host, or of all hosts if host is "".
func (r *rig) stores(ctx context.Context, host string) (out []storeRow, err error) {
	if err := r.Query(ctx, &out, "store", "ls"); err != nil {
		return nil, err
	}
	return slices.DeleteFunc(out, func(s storeRow) bool { return host != "" && s.Host != host }), nil
}

// files lists the files of a host's stores.
func (r *rig) files(host string) ([]string, error) {
	return filepath.Glob(filepath.Join(r.Dir(), host, "store-[0-9]*"))
}

// wipe replaces a host's disks with empty ones, as an administrator would.
func (r *rig) wipe(ctx context.Context, host string) error {
	old, err := r.stores(ctx, host)
	if err != nil {
		return status.Errorf(status.Unavailable, "cannot list its stores: %w", err)
	}
	var files []string
	err = r.stopped(host, func() (err error) {
		files, err = r.files(host)
		for _, f := range files {
			err = errors.Join(err, os.Remove(f))
		}
		return err
	})
	if err != nil {
		return err
	}
	ctx = context.WithoutCancel(ctx)
	if err := r.format(ctx, host, files); err != nil {
		return err
	}
	if r.used || r.system != nil {
		if err := r.stopped(host, func() error { return r.setUpStores(host) }); err != nil {
			return err
		}
	}
	return r.forget(ctx, host, old)
}

// format has a host create new stores in place of the removed ones.
func (r *rig) format(ctx context.Context, host string, files []string) error {
	ctx, cancel := context.WithTimeout(ctx, healWait)
	defer cancel()
	for _, f := range files {
		err := r.Await(ctx, f+" is a new store", func(ctx context.Context) (bool, string, error) {
			if _, err := os.Stat(f); err == nil { // a reply was lost
				return true, "", nil
			}
			_, err := r.Cairn(ctx, "store", "format", f, "--host", host)
			return err == nil, "", err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// stopped calls do while a host is stopped.
func (r *rig) stopped(host string, do func() error) error {
	if err := r.Hold(host); err != nil {
		return err
	}
	err := r.Restart(host)
	if errors.Is(err, status.NotFound) {
		err = nil // already down
	}
	if err == nil {
		err = do()
	}
	return errors.Join(err, r.Release(host))
}

// forget removes the replaced stores from the cluster once the new ones have registered.
func (r *rig) forget(ctx context.Context, host string, old []storeRow) error {
	ctx, cancel := context.WithTimeout(ctx, healWait)
	defer cancel()
	was := func(s storeRow) bool {
		return slices.ContainsFunc(old, func(o storeRow) bool { return o.ID == s.ID })
	}
	err := r.Await(ctx, host+" has new stores", func(ctx context.Context) (bool, string, error) {
		now, err := r.stores(ctx, host)
		return len(now) >= 2*len(old), fmt.Sprintf("%+v", now), err
	})
	for _, s := range old {
		if err != nil || !was(s) {
			return err
		}
		for _, do := range []string{"retire", "rm"} {
			err = errors.Join(err, r.Await(ctx, "store "+s.ID+" is gone", func(ctx context.Context) (bool, string, error) {
				_, err := r.Cairn(ctx, "store", do, s.ID)
				return err == nil, "", err
			}))
		}
	}
	return err
}

// rollback copies a host's disks, and undo restores the copies. An image of the whole machine also
// includes the index pages and the record by which a host detects an outdated disk.
func (r *rig) rollback(host string, machine bool) (undo func() error, err error) {
	kinds := []string{"store"}
	if machine {
		kinds = append(kinds, "pages", "seen")
	}
	var saved []string
	err = r.stopped(host, func() (err error) {
		for _, kind := range kinds {
			files, gerr := filepath.Glob(filepath.Join(r.Dir(), host, kind+"-[0-9]*"))
			saved, err = append(saved, files...), errors.Join(err, gerr)
		}
		for i, f := range saved {
			if target, linkErr := os.Readlink(f); linkErr == nil { // a store that is kept off the system disk
				saved[i] = target
			}
			err = errors.Join(err, copySparse(saved[i], saved[i]+".old"))
		}
		return err
	})
	return func() error {
		return r.stopped(host, func() (err error) {
			for _, f := range saved {
				err = errors.Join(err, os.RemoveAll(f), os.Rename(f+".old", f))
			}
			return err
		})
	}, err
}

func copySparse(from, to string) error {
	if out, err := exec.Command("cp", "--archive", "--sparse=always", from, to).CombinedOutput(); err != nil {
		return fmt.Errorf("cp %s %s: %w: %s", from, to, err, out)
	}
	return nil
}

// repairs is the set of hosts with injected disk corruption, whose data can no longer be trusted.
type repairs struct {
	mu    sync.Mutex
	hosts map[string]bool // guarded by mu
}

func (s *repairs) note(host string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.hosts == nil {
		s.hosts = map[string]bool{}
	}
	s.hosts[host] = true
}

// take returns the hosts and clears the set.
func (s *repairs) take() (out []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for host := range s.hosts {
		out = append(out, host)
	}
	s.hosts = nil
	slices.Sort(out)
	return out
}
