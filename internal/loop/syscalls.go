// This file makes system calls that never block without telling the Go runtime. It would take the
// processor from a thread that the kernel preempts in one, and wake another thread for it.

package loop

import (
	"unsafe"

	"golang.org/x/sys/unix"
)

// Read is read(2) for a non-blocking descriptor.
func Read(fd int, b []byte) (int, error) {
	if raceDetector {
		n, err := unix.Read(fd, b)
		return max(n, 0), err
	}
	return result(unix.RawSyscall(unix.SYS_READ, uintptr(fd), uintptr(unsafe.Pointer(unsafe.SliceData(b))), uintptr(len(b))))
}

// Write is write(2) for a non-blocking descriptor.
func Write(fd int, b []byte) (int, error) {
	if raceDetector {
		n, err := unix.Write(fd, b)
		return max(n, 0), err
	}
	return result(unix.RawSyscall(unix.SYS_WRITE, uintptr(fd), uintptr(unsafe.Pointer(unsafe.SliceData(b))), uintptr(len(b))))
}

// Writev is writev(2) for a non-blocking descriptor.
func Writev(fd int, iov []unix.Iovec) (int, error) {
	return result(unix.RawSyscall(unix.SYS_WRITEV, uintptr(fd), uintptr(unsafe.Pointer(unsafe.SliceData(iov))), uintptr(len(iov))))
}

func result(n, _ uintptr, errno unix.Errno) (int, error) {
	if errno != 0 {
		return 0, errno
	}
	return int(n), nil
}
