// This file handles the standard streams: messages, and "-" as a file name.

package command

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"golang.org/x/term"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
)

// Long is a timeout that never expires, for commands that stream a long reply.
const Long = 100 * 365 * 24 * time.Hour

// Say prints a message for the user to standard error. Standard output is reserved for results.
func Say(format string, args ...any) {
	fmt.Fprintln(os.Stderr, output.Escape(fmt.Sprintf(format, args...)))
}

// OnTerminal reports whether standard error is a terminal.
func OnTerminal() bool { return term.IsTerminal(int(os.Stderr.Fd())) }

// FromPipe calls f with name. If name is a named pipe, or "-" for in, f gets a temporary file with the
// pipe's contents, because callers read their input twice. The file is removed when f returns.
func FromPipe(ctx context.Context, name string, in io.Reader, f func(name string) error) error {
	if st, err := os.Stat(name); name != "-" && (err != nil || st.Mode()&os.ModeNamedPipe == 0) {
		return f(name)
	}
	return admin.InTemporary(func(file string) error {
		to, err := os.OpenFile(file, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
		if err != nil {
			return err
		}
		copied := make(chan error, 1)
		go func() { copied <- copyPipe(to, name, in) }()
		select {
		case err = <-copied:
		case <-ctx.Done(): // opening and reading a pipe cannot be canceled, so the copy is abandoned
			return errors.Join(ctx.Err(), to.Close())
		}
		if err = errors.Join(err, to.Close()); err != nil {
			return fmt.Errorf("cannot save the input to a temporary file: %w", err)
		}
		return f(file)
	})
}

func copyPipe(to io.Writer, name string, in io.Reader) (err error) {
	if name != "-" {
		pipe, openErr := os.Open(name)
		if openErr != nil {
			return openErr
		}
		defer func() { err = errors.Join(err, pipe.Close()) }()
		in = pipe
	}
	_, err = io.Copy(to, struct{ io.Reader }{in}) // without splice(2), which would block closing the destination
	return err
}

// ToPipe calls f with name. If name is "-", f gets a temporary file, which is copied to out only if
// f succeeds, so that no partial output is written.
func ToPipe(name string, out *os.File, f func(name string) error) error {
	if name != "-" {
		return f(name)
	}
	if term.IsTerminal(int(out.Fd())) {
		return Usagef("standard output is a terminal; name a file, or pipe the output to a program")
	}
	return admin.InTemporary(func(file string) error {
		if err := f(file); err != nil {
			return err
		}
		from, err := os.Open(file)
		if err != nil {
			return err
		}
		_, err = io.Copy(out, from)
		return errors.Join(err, from.Close())
	})
}
