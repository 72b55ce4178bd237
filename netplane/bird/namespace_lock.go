// This file ensures that only one routing daemon runs in a network namespace.

package bird

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/status"
)

// namespaceLock is the exclusive right to run a routing daemon in a network namespace. It is a file
// in a directory private to this user, so that other users cannot prevent the daemon from starting.
type namespaceLock struct{ lock *os.File }

func held() error {
	return status.Errorf(status.Held, "another netplane is running in this network namespace; a host can have only one, so stop it first")
}

// lockNamespace acquires the lock. It must run on a thread in the network namespace.
func lockNamespace() (*namespaceLock, error) {
	dir := keyring.RunDir()
	ns, err := os.Readlink("/proc/thread-self/ns/net")
	if err == nil {
		err = os.MkdirAll(dir, 0o700)
	}
	if err != nil {
		return nil, fmt.Errorf("cannot lock the netplane of this network namespace: %w", err)
	}
	path := filepath.Join(dir, "netplane-"+strings.Trim(strings.TrimPrefix(ns, "net:"), "[]")+".lock")
	for {
		f, err := linux.LockFile(path)
		if errors.Is(err, status.Held) {
			return nil, held()
		}
		if err != nil {
			return nil, err
		}
		mine, err := f.Stat()
		there, terr := os.Stat(path)
		if err == nil && terr == nil && os.SameFile(mine, there) {
			return &namespaceLock{f}, nil
		}
		if err := errors.Join(err, f.Close()); err != nil { // otherwise the previous owner has just removed the file: retry
			return nil, err
		}
	}
}

// Close implements io.Closer.
func (o *namespaceLock) Close() error { return errors.Join(os.Remove(o.lock.Name()), o.lock.Close()) }
