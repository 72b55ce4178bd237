package server_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/nbd/server"
)

// Using reports the clients that have an export open, and a busy one without waiting.
func TestUsingReportsConnectedClients(t *testing.T) {
	using := func(s *running) string {
		return strings.Join(s.Using(t.Context(), func(name string) bool { return name == "v" }), ", ")
	}
	long := serve(t, server.Config{Exports: exports{"v": newMemory(1 << 20), "w": newMemory(1 << 20)}, Linger: time.Hour})
	_, err := dial(t, long.uri("w"), nil).WriteAt(make([]byte, 9), 0)
	must(t, err)
	if by := using(long); by != "" {
		t.Errorf("an export that nobody has open is used by %s", by)
	}
	gone := dial(t, long.uri("v"), nil)
	_, err = gone.WriteAt(make([]byte, 9), 0)
	must(t, err)
	must(t, gone.Close())
	if by := using(long); by != "" {
		t.Errorf("a client that is gone uses it: %s", by)
	}
	for _, uri := range []string{long.uri("v"), "nbd://" + long.tcp + "/v"} {
		c, stop, ended := dial(t, uri, nil), make(chan struct{}), make(chan struct{})
		_, err := c.ReadAt(make([]byte, 9), 0)
		must(t, err)
		go func() {
			defer close(ended)
			for {
				select {
				case <-stop:
					return
				default:
				}
				if _, err := c.ReadAt(make([]byte, 9), 0); err != nil {
					t.Error(err)
					return
				}
			}
		}()
		by := using(long)
		close(stop)
		<-ended
		must(t, c.Close())
		want := fmt.Sprintf("%s (process %d)", filepath.Base(os.Args[0]), os.Getpid())
		if strings.HasPrefix(uri, "nbd://") {
			want = "127.0.0.1:"
		}
		if !strings.HasPrefix(by, want) {
			t.Errorf("%s is used by %q, not %q", uri, by, want)
		}
	}
	short := serve(t, server.Config{Exports: exports{"v": newMemory(1 << 20)}, Linger: time.Millisecond})
	if dial(t, short.uri("v"), nil); using(short) == "" {
		t.Error("an idle client does not count")
	}
}

// A client that is waiting for a slow request is not idle.
func TestQuietIsZeroWhileRequestInFlight(t *testing.T) {
	m := newMemory(1 << 20)
	s := serve(t, server.Config{Exports: exports{"v": m}})
	c := rawTransmission(t, "unix", s.sock, "v")
	m.hold()
	mustWrite(t, c, write4k(1, 0))
	waitFor(t, "the write to arrive", func() bool { return m.kept() == 1 })
	if quiet := s.Quiet("v"); quiet != 0 {
		t.Errorf("it is quiet for %v", quiet)
	}
	m.letGo()
	simple(t, c)
	waitFor(t, "quiet after the answer", func() bool { return s.Quiet("v") > 0 })
}
