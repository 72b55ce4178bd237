package testbed

import (
	"errors"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestRelayDelaysBothDirectionsInOrder(t *testing.T) {
	r := &relay{delay: 100 * time.Microsecond}
	var peers [2]int
	for end := range peers {
		pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_NONBLOCK, 0)
		must(t, err)
		t.Cleanup(func() { must(t, errors.Join(unix.Close(pair[0]), unix.Close(pair[1]))) })
		r.ends[end], peers[end] = pair[0], pair[1]
	}
	send := func(us int64, end int, text string) {
		_, err := unix.Write(peers[end], []byte(text))
		must(t, errors.Join(err, r.receive(end, func() time.Time { return time.UnixMicro(us) })))
	}
	expect := func(us int64, want ...string) {
		t.Helper()
		must(t, r.deliver(time.UnixMicro(us)))
		for end, fd := range peers {
			got, b := "", make([]byte, 16)
			for n, err := unix.Read(fd, b); err == nil; n, err = unix.Read(fd, b) {
				got += string(b[:n]) + "."
			}
			if got != want[end] {
				t.Errorf("at %d µs, end %d got %q, want %q", us, end, got, want[end])
			}
		}
	}
	send(0, 0, "a")
	send(10, 1, "b")
	send(20, 0, "c")
	expect(99, "", "")
	expect(100, "", "a.")
	send(100, 0, "longer") // in the buffer of the first
	expect(200, "b.", "c.longer.")
}
