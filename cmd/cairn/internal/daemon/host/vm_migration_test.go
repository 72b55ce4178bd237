package host

import (
	"errors"
	"io"
	"net"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/netplane/link"
	"github.com/cairnstore/cairn/proto/pb"
)

// The target reads nothing until the kernel has dropped two ordinary connections to it, one after the other.
func TestMigrationStreamOutlastsAStalledTarget(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	memory := make([]byte, 64<<20) // more than the sockets hold
	send := func(c net.Conn, err error) <-chan error {
		if err != nil {
			t.Fatal(err)
		}
		sent := make(chan error, 1)
		go func() {
			_, err := c.Write(memory)
			sent <- errors.Join(err, c.Close())
		}()
		return sent
	}
	sent := send((&Host{cfg: &config.Host{}}).dialMemory(t.Context(), l.Addr().String()))
	for range 2 {
		if <-send(link.Dialer{}.Dial(t.Context(), l.Addr().String())) == nil {
			t.Fatal("a write has ended without a reader")
		}
	}
	target, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer target.Close()
	n, err := io.Copy(io.Discard, target)
	if err = errors.Join(err, <-sent); err != nil || n != int64(len(memory)) {
		t.Errorf("the target has received %d bytes: %v", n, err)
	}
}

// The temporary socket that receives a migrating VM's memory accepts only hosts of this cluster.
func TestMigrationSocketAcceptsOnlyClusterHosts(t *testing.T) {
	must := func(errs ...error) {
		t.Helper()
		if err := errors.Join(errs...); err != nil {
			t.Fatal(err)
		}
	}
	list := &pb.Trust{Number: 1, Mode: keyring.Require, Keys: []*pb.Identity{{Name: "host/here"}, {Name: "host/there"},
		{Name: "host/removed", RemovedUnixNs: 1}, {Name: "user/ann", Role: "admin"}}}
	keys := map[string]*keyring.Ring{}
	for _, id := range append([]*pb.Identity{{Name: "another cluster's"}}, list.Keys...) {
		r, err := keyring.Open(t.TempDir())
		must(err)
		keys[id.Name], id.Key = r, r.Key()
	}
	for _, r := range keys {
		must(r.Update(list))
	}
	ls, addr, err := (&Host{cfg: &config.Host{Data: "127.0.0.1:0"}, keys: keys["host/here"]}).listenMemory()
	must(err)
	defer func() { must(ls[0].Close()) }()
	keys["in clear"] = nil
	for who, k := range keys {
		heard := make(chan string, 1)
		go func() {
			var b []byte
			if c, err := ls[0].Accept(); err == nil {
				b, _ = io.ReadAll(c) // a refused peer delivers no data
				_ = c.Close()
			}
			heard <- string(b)
		}()
		raw, err := net.Dial("tcp", addr)
		must(err)
		if c, err := k.Dial(t.Context(), raw, keyring.AnyHost); err == nil {
			_, _ = io.WriteString(c, "memory") // the connection may already have been refused
		}
		_ = raw.(*net.TCPConn).CloseWrite() // likewise
		if got, want := <-heard == "memory", who == "host/here" || who == "host/there"; got != want {
			t.Errorf("%s: heard %v, want %v", who, got, want)
		}
		_ = raw.Close()
	}
}
