package vmops

import (
	"errors"
	"net"
	"testing"

	"github.com/cairnstore/cairn/proto/status"
)

func TestDisplayAdmitsOnlyTheCaller(t *testing.T) {
	for _, addr := range []string{"127.0.0.1:0", "[::1]:0"} {
		r := ShowDisplay{Listen: addr}
		l, err := r.listen()
		if err != nil && addr[0] == '[' {
			continue // no IPv6
		} else if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		viewer, err := net.Dial("tcp", l.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		c, err := l.Accept()
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		if err := r.admit(c, displayUsers()); err != nil {
			t.Errorf("the caller on %s: %v", addr, err)
		}
		others := []string{"4242"}
		if err := r.admit(c, others); !errors.Is(err, status.Permission) {
			t.Errorf("another user on %s: %v", addr, err)
		}
		if err := errors.Join(ShowDisplay{AllowAnyone: true}.admit(c, others), viewer.Close()); err != nil {
			t.Error(err)
		}
		if r.admit(c, append(displayUsers(), "0")) == nil {
			t.Errorf("a viewer that has closed its socket is admitted on %s", addr)
		}
	}
}

func TestDisplayStaysOffTheNetwork(t *testing.T) {
	if _, err := (ShowDisplay{Listen: ":0"}).listen(); !errors.Is(err, status.Invalid) {
		t.Error(err)
	}
}
