// This file passes keys to a live view.

package cluster

import (
	"bufio"
	"context"
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

var errQuit = errors.New("q was pressed")

// withKeys runs view with the keys that the user presses, and cancels it at q. It leaves standard input
// alone unless that is a terminal with this process in the foreground.
func withKeys(ctx context.Context, view func(context.Context, <-chan byte) error) error {
	if group, err := unix.IoctlGetInt(unix.Stdin, unix.TIOCGPGRP); err != nil || group != unix.Getpgrp() {
		return view(ctx, nil)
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
	pressed := make(chan byte)
	go func() { // ends with the process at the latest
		in := bufio.NewReader(os.Stdin)
		for key, err := in.ReadByte(); err == nil; key, err = in.ReadByte() {
			if key == 'q' {
				cancel(errQuit)
				return
			}
			pressed <- key
		}
	}()
	if err = view(ctx, pressed); errors.Is(context.Cause(ctx), errQuit) {
		err = nil
	}
	return errors.Join(err, unix.IoctlSetTermios(unix.Stdin, unix.TCSETS, before))
}
