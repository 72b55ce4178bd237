// This file has the filters of task workers, services and the command line.

package restores

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"syscall"

	"google.golang.org/grpc/codes"
	grpcstatus "google.golang.org/grpc/status"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// InMemory returns a client's filter that keeps no record. known may be nil. Unlike a host, a client
// may ask any node for its own status, so that an administrator can find the old ones.
func InMemory(known *pb.Lineage, log *slog.Logger) *Filter {
	return &Filter{client: true, latest: known, log: log}
}

// OfLogin is like InMemory, but keeps a record in a login's directory if it can. The login's keys
// tie the record to one cluster.
func OfLogin(dir string, log *slog.Logger) *Filter { return ofClient(filepath.Join(dir, File), log) }

func ofClient(path string, log *slog.Logger) *Filter {
	f, err := open(path, log)
	if f.client = true; err != nil {
		f.unreadable = grpcstatus.Error(codes.PermissionDenied, err.Error()) // which a client does not retry
	}
	return f
}

// WithoutLogin is like OfLogin, but keeps a record in dir for each cluster ID and list of addresses. The ID keeps a new
// cluster at the same addresses apart, and the addresses a restored copy that runs beside its original.
func WithoutLogin(dir string, addrs []string, log *slog.Logger) *Filter {
	f := InMemory(nil, log)
	if _, err := os.Stat(filepath.Join(dir, File)); errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.ENOTDIR) {
		return f // this user cannot have saved anything there
	}
	var filters sync.Map
	f.ofCluster = func(id string) *Filter {
		of, known := filters.Load(id)
		if !known {
			sum := sha256.Sum256(fmt.Append(nil, id, slices.Sorted(slices.Values(addrs))))
			of, _ = filters.LoadOrStore(id, ofClient(filepath.Join(dir, fmt.Sprintf("%x.json", sum[:8])), log))
		}
		return of.(*Filter)
	}
	return f
}

// saveShared saves a record that several processes share. It does nothing if the directory is
// read-only, or if another process is saving the record or has saved a later one.
func (f *Filter) saveShared() error {
	err := os.MkdirAll(filepath.Dir(f.path), 0o700)
	var lock io.Closer
	if err == nil {
		lock, err = linux.LockFile(f.path + ".lock")
	}
	if errors.Is(err, status.Held) || errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.EROFS) {
		return nil
	} else if err != nil {
		return err
	}
	if saved, err := open(f.path, f.log); err != nil || saved.Known().GetStartedUnixNs() >= f.Known().GetStartedUnixNs() {
		return errors.Join(err, lock.Close())
	}
	return errors.Join(f.Save(), lock.Close())
}
