package kernel

import (
	"errors"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/internal/retry"
)

func TestFaultsOfAnotherProcess(t *testing.T) {
	d, dir := Device{Index: 1000, Path: "/dev/nbd1000", URI: "nbd://h/a b"}, t.TempDir()
	sockets := faultSocketsOf(dir, d.Index)
	k := &keeper{cfg: Config{Index: d.Index, Faults: retry.NewSet(nil)}}
	serve := func() func(detached bool) {
		stop, err := sockets.serve(k.cfg.Faults)
		if err != nil {
			t.Fatal(err)
		}
		return func(detached bool) {
			if err := stop(detached); err != nil {
				t.Error(err)
			}
		}
	}
	expect := func(when, want string) {
		t.Helper()
		if got := sockets.ask(d); (got == "") != (want == "") || !strings.HasSuffix(got, want) || strings.Count(got, "\n") > 1 {
			t.Errorf("%s: got %q, want %q", when, got, want)
		}
	}
	const away = "/dev/nbd1000 cannot reach its server, and its requests may be waiting: refused\n"
	expect("kept by a daemon", "")
	first, second := serve(), serve()
	expect("healthy", "")
	k.note(noteAway, errors.New("refused"))
	expect("two processes", away)
	first(false)
	expect("one is left", away)
	second(false)
	expect("none is left", "has ended or hangs: run `cairn device attach 'nbd://h/a b'`\n")
	if got := faultSocketsOf(dir, 100).ask(d); got != "" {
		t.Errorf("another device: %q", got)
	}
	third := serve()
	k.note(noteAway, nil)
	expect("started again", "")
	third(true)
	expect("detached", "")
}
