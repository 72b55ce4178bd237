// This file lets the key q end a live view.

package cluster

import (
	"bufio"
	"context"
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

var errQuit = errors.New("q was pressed")

// untilQuitKey runs view, and cancels it when the user presses q. It leaves standard input alone
// unless that is a terminal with this process in the foreground.
func untilQuitKey(ctx context.Context, view func(context.Context) error) error {
	if group, err := unix.IoctlGetInt(unix.Stdin, unix.TIOCGPGRP); err != nil || group != unix.Getpgrp() {
		return view(ctx)
	}
	before, err := unix.IoctlGetTermios(unix.Stdin, unix.TCGETS)
	if err != nil {
		return err
	}
	keys := *before // not raw mode, which would disable Ctrl-C and change the output
	keys.Lflag &^= unix.ICANON | unix.ECHO
	keys.Cc[unix.VMIN], keys.Cc[unix.VTIME] = 1, 0
	if err := unix.IoctlSetTermios(unix.Stdin, unix.TCSETS, &keys); err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() { // ends with the process at the latest
		if _, err := bufio.NewReader(os.Stdin).ReadBytes('q'); err == nil {
			cancel(errQuit)
		}
	}()
	if err = view(ctx); errors.Is(context.Cause(ctx), errQuit) {
		err = nil
	}
	return errors.Join(err, unix.IoctlSetTermios(unix.Stdin, unix.TCSETS, before))
}
