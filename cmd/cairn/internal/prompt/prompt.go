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

	"github.com/cairnstore/cairn/chunk/backup"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/text"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// maxSecret is the size of the largest secret that Arg reads, in bytes.
const maxSecret = 64 << 10

// Passphrase returns the passphrase in a file whose bytes read returns. A nil read opens the file directly.
func Passphrase(read func(string) ([]byte, error), file string) (*backup.Passphrase, error) {
	if read == nil {
		read = func(path string) ([]byte, error) { return linux.ReadStart(path, text.MaxFile+1) }
	}
	b, err := read(file)
	if err != nil {
		return nil, fmt.Errorf("cannot read the passphrase: %w", err)
	}
	if len(b) > text.MaxFile {
		return nil, status.Errorf(status.Invalid, "%s is too large for a passphrase (the limit is %s): check that it is the right file", file, ids.FormatSize(text.MaxFile))
	}
	p := backup.PassphraseIn(b)
	if p.Text == "" {
		return nil, status.Errorf(status.Invalid, "%s contains no passphrase", file)
	}
	return p, nil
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
	b, err := text.ReadAll(in, maxSecret)
	if err != nil {
		return "", status.Errorf(status.Invalid, "standard input: %w", err)
	}
	return strings.TrimSpace(string(b)), nil
}
