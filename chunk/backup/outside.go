// This file tells failures of a repository's surroundings from damage to the repository.

package backup

import (
	"errors"
	"io/fs"
	"syscall"
	"time"
)

// Cause is a reason for a failure that lies outside cairn and the repository's content. The same
// operation can succeed once it is removed.
type Cause string

// The causes.
const (
	Full        Cause = "the repository is full"
	Denied      Cause = "access to the repository is denied"
	Unreachable Cause = "the repository is unreachable"
	Missing     Cause = "the repository is missing or not mounted"
	WrongClock  Cause = "a clock is wrong"
)

// Outside returns the outside cause of an error, or "" if it has none.
func Outside(err error) Cause {
	if e, ok := errors.AsType[*outsideError](err); ok {
		return e.cause
	}
	return ""
}

// outsideError adds a cause to an error, and keeps its text and kind.
type outsideError struct {
	error
	cause Cause
}

func (e *outsideError) Unwrap() error { return e.error }

func outside(cause Cause, err error) error { return &outsideError{err, cause} }

func isFull(err error) bool {
	return Outside(err) == Full || errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
}

// fileError adds the cause to an error of a directory. An error that does not tell gets the cause
// otherwise, which is empty for reads: their I/O errors may be a damaged disk.
func fileError(err error, otherwise Cause) error {
	var errno syscall.Errno
	if !errors.As(err, &errno) {
		return err
	}
	switch {
	case isFull(err):
		return outside(Full, err)
	case errors.Is(err, fs.ErrPermission), errno == syscall.EROFS:
		return outside(Denied, err)
	case errno == syscall.ESTALE, errno == syscall.ENOTCONN, errno == syscall.ENODEV, errno == syscall.ENOENT:
		return outside(Missing, err)
	case errno == syscall.EHOSTDOWN, errno == syscall.EHOSTUNREACH, errno == syscall.ETIMEDOUT:
		return outside(Unreachable, err)
	case otherwise != "":
		return outside(otherwise, err)
	}
	return err
}

// isBadRead reports whether a disk or its file system could not return a file's content.
func isBadRead(err error) bool {
	return errors.Is(err, syscall.EIO) || errors.Is(err, syscall.EBADMSG) || errors.Is(err, syscall.EUCLEAN)
}

// rereadPause is the time after which a bad read is repeated, before it counts as damage.
const rereadPause = 200 * time.Millisecond

func reread(read func() ([]byte, error)) ([]byte, error) {
	data, err := read()
	if !isBadRead(err) {
		return data, err
	}
	time.Sleep(rereadPause)
	return read()
}
