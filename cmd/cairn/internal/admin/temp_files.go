// This file provides temporary files, including decrypted copies of encrypted files.

package admin

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"

	"github.com/cairnstore/cairn/chunk/backup"
)

// InTemporary calls f with a file name in a new temporary directory, and then removes the
// directory.
func InTemporary(f func(file string) error) error {
	dir, err := os.MkdirTemp("", "cairn-")
	if err != nil {
		return err
	}
	return errors.Join(f(filepath.Join(dir, "pipe")), os.RemoveAll(dir))
}

// Decrypted calls f with a temporary decrypted copy of file, or with file itself if it is not
// encrypted.
func Decrypted(ctx context.Context, given *backup.Passphrase, file, name string, f func(file string) error) (err error) {
	in, err := os.Open(file)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, in.Close()) }()
	plain, encrypted, err := backup.OpenFile(ctx, name, in, given)
	if err != nil {
		return err
	}
	if !encrypted {
		return f(file)
	}
	return InTemporary(func(file string) error {
		to, err := os.OpenFile(file, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
		if err != nil {
			return err
		}
		_, err = io.Copy(to, plain)
		if err = errors.Join(err, to.Close()); err != nil {
			return err
		}
		return f(file)
	})
}
