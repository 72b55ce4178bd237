package keyring

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func ring(t *testing.T) *Ring {
	t.Helper()
	r, err := Open(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	return r
}

// world returns a metadata node and a host that trust each other, and an unlisted ring that has
// their trust list.
func world(t *testing.T, mode string) (node, host, stranger *Ring, list *pb.Trust) {
	node, host, stranger = ring(t), ring(t), ring(t)
	list = &pb.Trust{Number: 1, Mode: mode, Keys: []*pb.Identity{{Name: "meta/meta-1", Key: node.Key()}, {Name: "host/host-1", Key: host.Key()}}}
	for _, r := range []*Ring{node, host, stranger} {
		if err := r.Update(list); err != nil {
			t.Fatal(err)
		}
	}
	return node, host, stranger, list
}

// meet connects two rings over TCP. It returns the peer that the server saw, and the client's and
// the server's error.
func meet(t *testing.T, client, server *Ring, name string) (Peer, error, error) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = l.Close() }()
	type answer struct {
		p   Peer
		err error
	}
	done := make(chan answer, 1)
	go func() {
		c, err := l.Accept()
		if err != nil {
			done <- answer{err: err}
			return
		}
		in, p, err := server.Accept(c)
		if err == nil {
			_, err = io.ReadFull(in, make([]byte, 1))
			err = errors.Join(err, in.Close())
		}
		done <- answer{p, err}
	}()
	c, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
	defer cancel()
	out, cerr := client.Dial(ctx, c, name)
	if cerr == nil {
		_, cerr = out.Write([]byte{1})
		defer func() { _ = out.Close() }()
	}
	a := <-done
	return a.p, cerr, a.err
}

func TestHandshakeAuthenticatesBothEnds(t *testing.T) {
	node, host, stranger, list := world(t, Require)
	if p, err, serr := meet(t, host, node, "meta/meta-1"); err != nil || serr != nil || p.Name != "host/host-1" {
		t.Fatalf("a host and a node: %v, %v, %v", p, err, serr)
	}
	if p, err, serr := meet(t, host, node, AnyMeta); err != nil || serr != nil || !p.Is("host") {
		t.Fatalf("a host and any node: %v, %v, %v", p, err, serr)
	}
	if _, err, _ := meet(t, node, host, AnyMeta); !errors.Is(err, status.Permission) {
		t.Errorf("a host passes for a node: %v", err)
	}
	if _, err, _ := meet(t, host, stranger, "meta/meta-1"); !errors.Is(err, status.Permission) {
		t.Errorf("a stranger passes for a node: %v", err)
	}
	if p, _, serr := meet(t, stranger, node, AnyMeta); serr != nil || p.Name != "" || p.Key == (Key{}) {
		t.Errorf("a stranger, who may want to join, is %v: %v", p, serr)
	}
	if _, _, serr := meet(t, nil, node, AnyMeta); !errors.Is(serr, status.Permission) {
		t.Errorf("somebody without a key gets in: %v", serr)
	}
	next := proto.CloneOf(list)
	next.Number++
	next.Keys[1].RemovedUnixNs = 1
	if err := node.Update(next); err != nil {
		t.Fatal(err)
	}
	if _, _, serr := meet(t, host, node, AnyMeta); !errors.Is(serr, status.Permission) {
		t.Errorf("a removed host gets in: %v", serr)
	}
	if err := node.Update(list); err != nil || node.Number() != 2 {
		t.Errorf("an older list counts: %v", err)
	}
}

// Even while a cluster accepts connections without a key, listed peers are dialled with TLS, so a
// man in the middle cannot force a downgrade.
func TestHandshakeNeverDowngradesListedPeers(t *testing.T) {
	node, host, _, _ := world(t, Accept)
	if p, err, serr := meet(t, nil, node, AnyMeta); err != nil || serr != nil || !p.Anybody {
		t.Fatalf("without a key: %v, %v, %v", p, err, serr)
	}
	if _, err, _ := meet(t, host, nil, "meta/meta-1"); err == nil {
		t.Error("a node that does not speak TLS is believed")
	}
	if p, err, serr := meet(t, ring(t), node, AnyMeta); err != nil || serr != nil || !p.Anybody {
		t.Errorf("who shows nothing gets in, and an unknown key does not: %v, %v, %v", p, err, serr)
	}
	if _, err, serr := meet(t, host, nil, "host/new"); err != nil || serr != nil {
		t.Errorf("who has no place yet is not reached: %v, %v", err, serr)
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	lazy := node.Listener(l, func(Peer) error { return nil })
	defer func() { _ = lazy.Close() }()
	c, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = c.Close() }()
	if _, err := c.Write([]byte{1}); err != nil {
		t.Fatal(err)
	}
	in, err := lazy.Accept()
	if err != nil {
		t.Fatal(err)
	}
	if _, err := in.Read(make([]byte, 1)); err != nil || len(node.Plain()) != 1 {
		t.Fatalf("a connection without a key is not counted: %v, %v", node.Plain(), err)
	}
	if err := in.Close(); err != nil {
		t.Fatal(err)
	}
	if got := node.Plain(); len(got) != 0 {
		t.Errorf("connections that are closed are still counted: %v", got)
	}
}

// A key persists across processes and is not readable by other users.
func TestOpenPersistsKeyAndTrustList(t *testing.T) {
	dir := t.TempDir()
	r, err := Open(dir)
	if err != nil {
		t.Fatal(err)
	}
	if err := r.Update(&pb.Trust{Number: 7, Mode: Require}); err != nil {
		t.Fatal(err)
	}
	again, err := Open(dir)
	if err != nil || string(again.Key()) != string(r.Key()) || again.Number() != 7 {
		t.Fatalf("another key or list: %v", err)
	}
	for _, f := range []string{keyFile, listFile} {
		st, err := os.Stat(filepath.Join(dir, f))
		if err != nil || st.Mode().Perm() != 0o600 {
			t.Errorf("%s: %v, %v", f, st, err)
		}
	}
	if err := os.WriteFile(filepath.Join(dir, keyFile), []byte("x"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := Open(dir); !errors.Is(err, status.Corrupt) {
		t.Errorf("a damaged key: %v", err)
	}
}

func TestTicketEncodingAndServerCheck(t *testing.T) {
	node, host, stranger, _ := world(t, Require)
	nodes := []*pb.NodeReply{{Addr: "10.0.0.1:7100", Key: node.Key()}, {Addr: "10.0.0.2:7100"}}
	text, err := WriteTicket(NewTicket("host/", nodes))
	if err != nil {
		t.Fatal(err)
	}
	tick, err := ReadTicket(" " + text + "\n")
	if err != nil || len(tick.Doors) != 1 || !IsTicket(text) {
		t.Fatalf("%v, %v", tick, err)
	}
	for _, bad := range []string{"", "cairn-join-abc", text[:len(text)/2], strings.ToUpper(text), ticketPrefix} {
		if _, err := ReadTicket(bad); !errors.Is(err, status.Invalid) {
			t.Errorf("%q is a ticket: %v", bad, err)
		}
	}
	creds := stranger.TicketCredentials(tick)
	for server, want := range map[*Ring]bool{node: true, host: false} { // the ticket names the node
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		go func() {
			if c, err := l.Accept(); err == nil {
				if in, _, err := server.Accept(c); err == nil {
					_ = in.Close()
				}
			}
		}()
		c, err := net.Dial("tcp", l.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		in, _, err := creds.ClientHandshake(t.Context(), "", c)
		if (err == nil) != want {
			t.Errorf("the node of the ticket: %v, %v", want, err)
		}
		if in != nil && err == nil {
			_ = in.Close()
		}
		_ = c.Close()
		_ = l.Close()
	}
}

// A peer that missed a key rotation recognises the new key by the old one. A peer that knows the
// old key to be revoked does not accept what it vouches for.
func TestRotatedKeyIsRecognisedByPredecessor(t *testing.T) {
	node, host, away, list := world(t, Require)
	for range 3 {
		if _, err := host.Next(); err != nil {
			t.Fatal(err)
		}
		if err := host.TakeNext(); err != nil {
			t.Fatal(err)
		}
	}
	if p, err, serr := meet(t, host, away, ""); serr != nil || p.Name != "host/host-1" {
		t.Fatalf("%v, %v, %v", p, err, serr)
	}
	next := proto.CloneOf(list)
	next.Number++
	next.Keys[1].RemovedUnixNs, next.Keys[1].Replaced = 1, true
	if err := node.Update(next); err != nil {
		t.Fatal(err)
	}
	if p, _, _ := meet(t, host, node, AnyMeta); p.Name != "" {
		t.Errorf("a key that was replaced still vouches for others: %v", p)
	}
}

// A client that opens connections and stays silent delays only itself.
func TestHandshakeFloodDoesNotDelayOtherAddresses(t *testing.T) {
	node, host, _, _ := world(t, Require)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = l.Close() }()
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			go func() {
				if in, _, err := node.Accept(c); err == nil {
					_, _ = io.Copy(in, in)
					_ = in.Close()
				}
			}()
		}
	}()
	flood := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, 9)}}
	for range 20 * handshakeLimit.Each {
		c, err := flood.Dial("tcp", l.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = c.Close() }()
	}
	c, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), handshakeWait/2)
	defer cancel()
	out, err := host.Dial(ctx, c, AnyMeta)
	if err != nil {
		t.Fatalf("a host during a flood from another address: %v", err)
	}
	if _, err = out.Write([]byte{7}); err == nil {
		_, err = io.ReadFull(out, make([]byte, 1))
	}
	if err = errors.Join(err, out.Close()); err != nil {
		t.Error(err)
	}
}

// A failed handshake is reported as a rejection, but a connection that breaks during the handshake
// is not.
func TestOnRefusedReportsFailedHandshakes(t *testing.T) {
	node, _, _, _ := world(t, Require)
	told := make(chan error, 1)
	node.OnRefused(func(_ net.Addr, _ Peer, why error) { told <- why })
	for name, x := range map[string]struct {
		conf *tls.Config
		says string
	}{
		"no key":         {&tls.Config{InsecureSkipVerify: true}, "didn't provide a certificate"},
		"an older TLS":   {&tls.Config{InsecureSkipVerify: true, MaxVersion: tls.VersionTLS12}, "unsupported versions"},
		"whom we are":    {&tls.Config{ServerName: "another", RootCAs: x509.NewCertPool()}, "bad certificate"},
		"it has no time": {nil, ""},
	} {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		c, err := net.Dial("tcp", l.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		go func() {
			if x.conf == nil {
				_, _ = c.Write([]byte{tlsHello}) // and nothing more
			} else if t := tls.Client(c, x.conf); t.Handshake() == nil {
				_, _ = t.Read(make([]byte, 1)) // the server's alert arrives here
			}
			_ = c.Close()
		}()
		in, err := l.Accept()
		if err != nil {
			t.Fatal(err)
		}
		if _, _, err := node.Accept(in); err == nil {
			t.Errorf("%s: it gets in", name)
		}
		select {
		case why := <-told:
			if x.says == "" || !strings.Contains(why.Error(), x.says) {
				t.Errorf("%s: told as %v", name, why)
			}
		default:
			if x.says != "" {
				t.Errorf("%s: not told", name)
			}
		}
		if err := l.Close(); err != nil {
			t.Error(err)
		}
	}
}
