package linux

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

// This file drops a file's cached pages, so that reads return what is on disk.

// readAheadBytes is the minimum that the kernel reads ahead for one request.
const readAheadBytes = 128 << 10

// Reload makes reads of a file return what is on disk. After a failed write-back Linux keeps the
// pages clean and readable, even for the next process. Reload drops them and starts reading the
// file back in. The file must not be mapped.
func Reload(path string) (err error) {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	st, err := f.Stat()
	if err != nil {
		return err
	}
	if err := f.Sync(); err != nil { // dirty pages would not be dropped
		return err
	}
	err = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED)
	for off := int64(0); err == nil && off < st.Size(); off += readAheadBytes {
		err = unix.Fadvise(int(f.Fd()), off, readAheadBytes, unix.FADV_WILLNEED)
	}
	return os.NewSyscallError("fadvise", err)
}
