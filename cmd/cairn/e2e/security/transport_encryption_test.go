package security_test

import (
	"bytes"
	"crypto/rand"
	"errors"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/local"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
)

// sniffer searches all traffic on the loopback device for byte patterns.
type sniffer struct {
	t          *testing.T
	stop, done chan struct{}

	mu    sync.Mutex // guards both below
	marks map[string][]byte
	found map[string]bool
}

// capture starts a sniffer, which runs until finish is called.
func capture(t *testing.T) *sniffer {
	t.Helper()
	testenv.Root(t)
	lo, err := net.InterfaceByName("lo")
	if err != nil {
		t.Fatal(err)
	}
	all := unix.ETH_P_ALL>>8 | unix.ETH_P_ALL<<8&0xff00 // in network order
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC, all)
	if err != nil {
		t.Fatal(err)
	}
	err = errors.Join(unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUFFORCE, 256<<20),
		unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, &unix.Timeval{Usec: 100_000}),
		unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: uint16(all), Ifindex: lo.Index}))
	if err != nil {
		t.Fatal(err)
	}
	e := &sniffer{t: t, stop: make(chan struct{}), done: make(chan struct{}), marks: map[string][]byte{}, found: map[string]bool{}}
	go func() {
		defer close(e.done)
		for b := make([]byte, 1<<17); ; {
			n, err := unix.Read(fd, b)
			e.mu.Lock()
			for name, m := range e.marks {
				e.found[name] = e.found[name] || n > 0 && bytes.Contains(b[:n], m)
			}
			e.mu.Unlock()
			select {
			case <-e.stop:
				if err != nil { // the socket is drained
					if err := unix.Close(fd); err != nil {
						t.Error(err)
					}
					return
				}
			default:
			}
		}
	}()
	return e
}

// watch adds a pattern to search for from now on.
func (e *sniffer) watch(name string, mark []byte) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.marks[name] = mark
}

// finish stops the capture and returns the names of the patterns that were seen.
func (e *sniffer) finish() (names []string) {
	close(e.stop)
	<-e.done
	for name, is := range e.found {
		if is {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// Traffic between machines reveals no disk contents, guest memory, names or tokens. As a control,
// the same capture finds all of them in an insecure cluster.
func TestLongTransportHidesPlaintext(t *testing.T) {
	testenv.Long(t)
	// Not parallel: other traffic could overflow the capture and hide a leak.
	for _, insecure := range []bool{true, false} {
		args := []string{}
		if insecure {
			args = append(args, "--insecure")
		}
		content, memory := make([]byte, 24), []byte(strings.ToLower(rand.Text()))
		if _, err := rand.Read(content); err != nil {
			t.Fatal(err)
		}
		d := testkit.Dir(t)
		beside := func(name string) string { return filepath.Join(filepath.Dir(d), name) }
		if err := os.WriteFile(beside("image"), bytes.Repeat(content, 1<<20/len(content)*4), 0o600); err != nil {
			t.Fatal(err)
		}
		const name = "a-name-nobody-tells"
		e := capture(t)
		for what, mark := range map[string][]byte{"content": content, "name": []byte(name), "memory": memory} {
			e.watch(what, mark)
		}
		g := testkit.BootOn(t, testkit.Up(t, d, args...))
		g.OK("volume", "import", name, beside("image"))
		g.OK("volume", "attach", name)
		g.OK("volume", "detach", name)
		g.OK("volume", "export", name, beside("copy"))
		g.OK("volume", "backup", name, beside("backups"))
		g.OK("meta", "backup", beside("meta"))
		g.Sh("printf "+string(memory[:13])+" >/tmp/x", "printf "+string(memory[13:])+" >>/tmp/x", "cat /tmp/x /tmp/x >/tmp/y")
		g.Move("host-2")
		joinWithTokens(g.Cluster, e, insecure)
		g.OK("vm", "stop", g.Name, "--force")
		g.Interrupt()
		got, want := e.finish(), []string(nil)
		if insecure {
			want = []string{"content", "memory", "name", "token"}
		}
		if !slices.Equal(got, want) {
			t.Errorf("insecure %v: heard %v, want %v", insecure, got, want)
		}
	}
}

// joinWithTokens sends tokens over the network: a user and a host join a secure cluster, or a host
// joins an insecure one as it does in the first release.
func joinWithTokens(n *testkit.Cluster, e *sniffer, insecure bool) {
	n.T.Helper()
	if !insecure {
		token := n.OK("user", "add", "somebody-new")
		ticket, err := keyring.ReadTicket(token)
		if err != nil {
			n.T.Fatal(err)
		}
		e.watch("user", []byte("somebody-new"))
		e.watch("token", ticket.Secret)
		if r := testkit.Run(n.T, testkit.Binary(n.T), "login", token, "--to", filepath.Join(n.T.TempDir(), "key")); r.Status != 0 {
			n.T.Fatalf("login: %s", r.Err)
		}
		if ticket, err = keyring.ReadTicket(n.OK("host", "token")); err != nil {
			n.T.Fatal(err)
		}
		e.watch("host", []byte("a-new-host"))
		e.watch("host's token", ticket.Secret)
		keys, err := keyring.Open(n.T.TempDir())
		if err == nil {
			_, err = metaclient.Join(n.T.Context(), keys, ticket, keyring.HostName("a-new-host"))
		}
		if err != nil {
			n.T.Fatal(err)
		}
		return
	}
	token := n.OK("host", "token")
	e.watch("token", []byte(token))
	l, err := local.Open(n.Dir)
	if err != nil {
		n.T.Fatal(err)
	}
	keys, err := keyring.Open(n.T.TempDir()) // without a key ring the client would not use the network
	if err != nil {
		n.T.Fatal(err)
	}
	c := metaclient.New(metaclient.Config{Addrs: l.MetaAddrs(), Who: "new", Keys: keys})
	reg := &pb.RegisterHost{Host: &pb.Host{Name: "new", DataAddr: "127.0.0.1:1", ControlAddr: "127.0.0.1:1", Features: state.Features()}, JoinToken: token}
	_, err = c.Do(n.T.Context(), &pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: reg}})
	if err = errors.Join(err, c.Close()); err != nil {
		n.T.Fatal(err)
	}
}
