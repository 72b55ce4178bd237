// This file opens the further queues of a multi-queue tap.

package nic

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/proto/status"
)

// Queue opens one more queue of a tap that Tap has created with multiQueue.
func Queue(name string) (*os.File, error) {
	req, err := unix.NewIfreq(name)
	if err != nil {
		return nil, status.Errorf(status.Invalid, "tap %s: %w", name, err)
	}
	req.SetUint16(unix.IFF_TAP | unix.IFF_NO_PI | unix.IFF_VNET_HDR | unix.IFF_MULTI_QUEUE)
	fd, err := unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	if err != nil {
		return nil, status.Errorf(status.IO, "queue of tap %s: %w", name, err)
	}
	if err := unix.IoctlIfreq(fd, unix.TUNSETIFF, req); err != nil {
		return nil, errors.Join(status.Errorf(status.IO, "queue of tap %s: %w", name, err), unix.Close(fd))
	}
	return os.NewFile(uintptr(fd), "/dev/net/tun"), nil
}
