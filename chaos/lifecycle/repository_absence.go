// This file lets the indexes of the registered repository vanish and return, as while it is being copied back.

package lifecycle

import (
	"context"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/proto/pb"
)

// receiptsState is the first state version whose backups have receipts.
const receiptsState = 9

// sweepWithoutIndexes requires that their absence is reported, and that no sweep frees the data meanwhile.
func (r *round) sweepWithoutIndexes(ctx context.Context) error {
	known := slices.DeleteFunc(slices.Collect(maps.Values(r.model.backups)), func(b backup) bool { return !b.registered })
	reply, err := r.query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Tenants{Tenants: true}})
	if err != nil || reply.StateVersion < receiptsState || len(known) == 0 || r.repositoryDamaged || r.sick != nil || !r.canRunTasks() {
		return err
	}
	if err := r.awaitTasks(ctx); err != nil {
		return err
	}
	volume, _, _ := strings.Cut(known[0].name, "@")
	err = r.whileHidden("volumes", func() error {
		for _, args := range [][]string{{"backup", "verify", registered}, {"backup", "show", registered, volume}, {"repo", "sweep", registered}} {
			if res, err := r.cairn(ctx, nil, args...); err != nil {
				return err
			} else if res.status == 0 {
				return violated(data, "the indexes of the repository are missing, and %v", res)
			}
		}
		return r.whileHidden("receipts", func() error {
			_, err := r.cairn(ctx, nil, "repo", "sweep", registered) // it succeeds if no backup has data
			return err
		})
	})
	for _, args := range [][]string{{"backup", "verify", registered}, {"repo", "sweep", registered}} {
		if err == nil {
			_, err = r.must(ctx, args...)
		}
	}
	return err
}

// whileHidden runs f while the indexes or the receipts are outside the repository.
func (r *round) whileHidden(dir string, f func() error) error {
	files, err := filepath.Glob(filepath.Join(r.registeredDir(), "sealed", dir, "*", "*"))
	hidden := map[string][]byte{}
	for _, name := range files {
		content, readErr := os.ReadFile(name)
		if err = errors.Join(err, readErr); err == nil && (len(content) > 0 || dir == "receipts") { // an empty index is a deletion
			hidden[name], err = content, os.Remove(name)
		}
	}
	if err == nil {
		err = f()
	}
	for name, content := range hidden {
		err = errors.Join(err, os.WriteFile(name, content, 0o600))
	}
	return err
}
