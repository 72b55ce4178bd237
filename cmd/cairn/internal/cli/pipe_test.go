package cli

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
)

// Input that must be read twice can come from a pipe, and only complete output is written to one.
func TestPipeFiles(t *testing.T) {
	t.Setenv("TMPDIR", t.TempDir())
	var lent string
	err := command.FromPipe(t.Context(), "-", strings.NewReader("text"), func(file string) error {
		b, err := os.ReadFile(file)
		if lent = file; string(b) != "text" {
			t.Errorf("it holds %q", b)
		}
		return err
	})
	if _, serr := os.Stat(lent); err != nil || !errors.Is(serr, os.ErrNotExist) {
		t.Errorf("%v; afterwards the file is %v", err, serr)
	}
	out, err := os.Create(filepath.Join(t.TempDir(), "out"))
	if err != nil {
		t.Fatal(err)
	}
	broken := errors.New("broken")
	for _, fails := range []error{broken, nil} {
		if err := command.ToPipe("-", out, func(file string) error { return errors.Join(os.WriteFile(file, []byte("half"), 0o600), fails) }); !errors.Is(err, fails) {
			t.Errorf("%v, not %v", err, fails)
		}
	}
	if err := out.Close(); err != nil {
		t.Fatal(err)
	}
	if b, err := os.ReadFile(out.Name()); err != nil || string(b) != "half" {
		t.Errorf("out came %q, %v", b, err)
	}
}

func TestInterruptedCommandAbandonsSilentInput(t *testing.T) {
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := command.FromPipe(ctx, "-", r, func(string) error { return nil }); !errors.Is(err, context.Canceled) {
		t.Error(err)
	}
	if err := errors.Join(w.Close(), r.Close()); err != nil {
		t.Error(err)
	}
}

// A shell's process substitution names a pipe, which cannot be read twice either.
func TestNamedPipeIsCopiedToAFile(t *testing.T) {
	fifo := filepath.Join(t.TempDir(), "fifo")
	if err := syscall.Mkfifo(fifo, 0o600); err != nil {
		t.Fatal(err)
	}
	written := make(chan error, 1)
	go func() { written <- os.WriteFile(fifo, []byte("text"), 0) }()
	err := command.FromPipe(t.Context(), fifo, nil, func(file string) error {
		b, err := os.ReadFile(file)
		if file == fifo || string(b) != "text" {
			t.Errorf("%s holds %q", file, b)
		}
		return err
	})
	if err := errors.Join(err, <-written); err != nil {
		t.Error(err)
	}
}
