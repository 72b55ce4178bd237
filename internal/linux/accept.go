// This file implements an accept loop that survives a temporary lack of resources.

package linux

import (
	"errors"
	"net"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/internal/retry"
)

// acceptBackoff spaces the attempts while file descriptors or memory are exhausted.
var acceptBackoff = retry.Backoff{First: 5 * time.Millisecond, Max: time.Second}

// temporaryErrors are the errors of accept(2) that resolve themselves: closing connections frees
// descriptors and memory, and a client that has already disconnected is harmless.
var temporaryErrors = []unix.Errno{unix.EMFILE, unix.ENFILE, unix.ENOBUFS, unix.ENOMEM, unix.ECONNABORTED}

// Accept calls serve for each connection on l. While file descriptors or memory are exhausted, it
// calls busy and leaves connections in the listen queue. It returns the first error of any other
// kind, or nil once stop is closed. It does not close l.
func Accept(l net.Listener, stop <-chan struct{}, busy func(err error, again time.Duration), serve func(net.Conn)) error {
	pause := time.Duration(0)
	for {
		c, err := l.Accept()
		if err == nil {
			pause = 0
			serve(c)
			continue
		}
		select {
		case <-stop:
			return nil
		default:
		}
		var ne net.Error
		passes := slices.ContainsFunc(temporaryErrors, func(e unix.Errno) bool { return errors.Is(err, e) })
		if !passes && !(errors.As(err, &ne) && ne.Timeout()) {
			return err
		}
		pause = acceptBackoff.Next(pause)
		busy(err, pause)
		select {
		case <-time.After(pause):
		case <-stop:
			return nil
		}
	}
}
