package cluster

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/proto/status"
)

// standardFiles is a limit that standard input, output and error use up.
const standardFiles = 3

// denyFiles keeps a node's process from opening anything until undo is called, or until it restarts.
func (c *Cluster) denyFiles(name string) (undo func() error, err error) {
	pid, err := c.Pid(name)
	if err != nil {
		return nil, err
	}
	var usual unix.Rlimit
	if err = unix.Prlimit(pid, unix.RLIMIT_NOFILE, nil, &usual); err == nil {
		err = unix.Prlimit(pid, unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: standardFiles, Max: usual.Max}, nil)
	}
	if errors.Is(err, unix.ESRCH) {
		return nil, status.Errorf(status.NotFound, "%s is not running: it has just exited", name)
	} else if err != nil {
		return nil, fmt.Errorf("cannot limit the open files of %s: %w", name, err)
	}
	return func() error {
		if now, err := c.Pid(name); errors.Is(err, status.NotFound) || err == nil && now != pid {
			return nil
		}
		if err := unix.Prlimit(pid, unix.RLIMIT_NOFILE, &usual, nil); err != nil && !errors.Is(err, unix.ESRCH) {
			return fmt.Errorf("cannot restore the limit of open files of %s: %w", name, err)
		}
		return nil
	}, nil
}
