// Package prompt reads passphrases and other secrets from a file, from standard input, or from the
// terminal without echo.
package prompt

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"golang.org/x/term"

	"github.com/cairnstore/cairn/internal/text"
	"github.com/cairnstore/cairn/proto/status"
)

// Trim removes the byte-order mark and line ending that editors add.
func Trim(text string) string {
	return strings.TrimRight(strings.TrimPrefix(text, "\ufeff"), "\r\n")
}

// ReadFile returns the secret from a file with a single line. It does not convert the encoding,
// because any bytes can be a passphrase.
func ReadFile(file string) (string, error) {
	var b []byte
	f, err := os.Open(file)
	if err == nil {
		b, err = io.ReadAll(io.LimitReader(f, text.MaxFile+1))
		err = errors.Join(err, f.Close())
	}
	if err != nil {
		return "", fmt.Errorf("cannot read the passphrase: %w", err)
	}
	return parse(file, b)
}

// ReadWith is ReadFile for a file that read opens. A nil read opens it directly.
func ReadWith(read func(string) ([]byte, error), file string) (string, error) {
	if read == nil {
		return ReadFile(file)
	}
	b, err := read(file)
	if err != nil {
		return "", fmt.Errorf("cannot read the passphrase: %w", err)
	}
	return parse(file, b)
}

func parse(file string, b []byte) (string, error) {
	if len(b) > text.MaxFile {
		return "", status.Errorf(status.Invalid, "%s is too large for a passphrase: check that it is the right file", file)
	}
	text := Trim(string(b))
	if text == "" {
		return "", status.Errorf(status.Invalid, "%s contains no passphrase", file)
	}
	return text, nil
}

// Ask reads a secret from the terminal without echo.
func Ask(ctx context.Context, what string) (string, error) {
	tty, err := os.OpenFile("/dev/tty", os.O_RDWR, 0)
	if err != nil {
		return "", status.Errorf(status.Invalid, "there is no terminal to ask for the %s: pass a file that contains it (see --help)", what)
	}
	defer tty.Close()
	before, err := term.GetState(int(tty.Fd()))
	if err != nil {
		return "", err
	}
	type line struct {
		text []byte
		err  error
	}
	typed := make(chan line, 1)
	fmt.Fprintf(tty, "%s: ", what)
	go func() {
		text, err := term.ReadPassword(int(tty.Fd()))
		typed <- line{text, err}
	}()
	defer fmt.Fprintln(tty)
	select {
	case l := <-typed:
		return string(l.text), l.err
	case <-ctx.Done(): // Ctrl-C: restore the terminal's echo
		return "", errors.Join(ctx.Err(), term.Restore(int(tty.Fd()), before))
	}
}

// AskNew asks twice for a new passphrase.
func AskNew(ctx context.Context, what string) (string, error) {
	text, err := Ask(ctx, what)
	if err != nil {
		return "", err
	}
	again, err := Ask(ctx, "repeat it")
	if err == nil && again != text {
		err = status.Errorf(status.Invalid, "the passphrases do not match: run the command again")
	}
	return text, err
}

// Arg returns a secret argument. "-" reads it from standard input, which keeps it out of the
// process list.
func Arg(arg string, in io.Reader) (string, error) {
	if arg != "-" {
		return arg, nil
	}
	b, err := text.ReadAll(in, 64<<10)
	if err != nil {
		return "", status.Errorf(status.Invalid, "standard input: %w", err)
	}
	return strings.TrimSpace(string(b)), nil
}
