// This file has the filters of task workers, services and the command line.

package restores

import (
	"errors"
	"io/fs"
	"log/slog"
	"path/filepath"
	"syscall"

	"github.com/cairnstore/cairn/proto/linux"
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
func OfLogin(dir string, log *slog.Logger) *Filter {
	f, err := Open(dir, log)
	if err != nil {
		log.Warn("ignoring the record of the last restore", "err", err)
		f = &Filter{path: filepath.Join(dir, File), log: log}
	}
	f.client = true
	return f
}

// saveLogin saves a record that several processes share. It does nothing if the directory is
// read-only, or if another process is saving the record or has saved a later one.
func (f *Filter) saveLogin() error {
	lock, err := linux.LockFile(f.path + ".lock")
	if errors.Is(err, status.Held) || errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.EROFS) {
		return nil
	} else if err != nil {
		return err
	}
	if saved, err := Open(filepath.Dir(f.path), f.log); err == nil && saved.Known().GetStartedUnixNs() >= f.Known().GetStartedUnixNs() {
		return lock.Close()
	}
	return errors.Join(f.Save(), lock.Close())
}
