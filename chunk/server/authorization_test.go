package server

import (
	"errors"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chunk/client"
	"github.com/cairnstore/cairn/chunk/stream"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/wire"
)

// asker is a link handler that forwards events to channels.
type asker struct {
	up, down chan uint64
	replies  chan *wire.Reply
}

func (a asker) Up(gen uint64)             { a.up <- gen }
func (a asker) Down(gen uint64, _ string) { a.down <- gen }
func (a asker) Lost(string)               { a.down <- 0 }
func (a asker) Replies(_ uint64, rs []*wire.Reply) {
	for _, r := range rs {
		a.replies <- r
	}
}

// served reports whether a request is served for a host that presents the given grants.
func served(t *testing.T, addr string, keys *keyring.Ring, q wire.Request, gs ...*pb.Grant) bool {
	t.Helper()
	a := asker{make(chan uint64, 100), make(chan uint64, 100), make(chan *wire.Reply, 1)}
	l := client.Dial(client.Config{Addr: addr, Cluster: cluster, Host: "a", Keys: keys, Grants: func() []*pb.Grant { return gs }}, a)
	defer l.Close()
	select {
	case gen := <-a.up:
		l.Send(gen, []*wire.Request{&q})
	case <-a.down:
		return false
	case <-time.After(patience):
		t.Fatal("no connection, and no refusal")
	}
	select {
	case <-a.replies:
		return true
	case <-a.down:
		return false
	case <-time.After(patience):
		t.Fatal("no answer, and no end")
	}
	return false
}

// An authenticated host that knows every volume and epoch can access another host's stores only as
// far as a metadata node has granted.
func TestGrantsLimitAccess(t *testing.T) {
	list, rings := &pb.Trust{Number: 1, Mode: keyring.Require}, map[string]*keyring.Ring{}
	for _, name := range []string{"meta/1", "host/a", "host/b", "host/thief"} {
		r, err := keyring.Open(filepath.Join(t.TempDir(), "keys"))
		if err != nil {
			t.Fatal(err)
		}
		rings[name] = r
		list.Keys = append(list.Keys, &pb.Identity{Name: name, Key: r.Key()})
	}
	for _, r := range rings {
		if err := r.Update(list); err != nil {
			t.Fatal(err)
		}
	}
	st := newHeldStore()
	_, addr, _ := start(t, Config{Cluster: cluster, Keys: rings["host/a"], Stores: []Store{st}})
	grant := func(signer string, g *pb.Grant) *pb.Grant {
		out, err := rings[signer].Grant(g)
		if err != nil {
			t.Fatal(err)
		}
		return out
	}
	flush := wire.Request{Kind: wire.Flush, ID: 1, Store: st.id, Volume: 7, Epoch: 3} // the store answers at once
	drop, layers, frozen := flush, flush, flush
	drop.Kind, layers.Kind = wire.Drop, wire.Layers
	frozen.Kind, frozen.Flags, frozen.Chunk, frozen.Layer, frozen.Count = wire.Read, wire.FlagFrozen, 1, 5, 1
	write := grant("meta/1", &pb.Grant{Host: "b", VolumeId: 7, Epoch: 3})
	read := grant("meta/1", &pb.Grant{Host: "b", VolumeId: 7, Layer: 5})
	changed := grant("meta/1", &pb.Grant{Host: "b", VolumeId: 8, Epoch: 3})
	changed.VolumeId = 7
	for name, c := range map[string]struct {
		who  string
		q    wire.Request
		may  bool
		show []*pb.Grant
	}{
		"its writer":                {"host/b", flush, true, []*pb.Grant{write}},
		"beside others":             {"host/b", flush, true, []*pb.Grant{read, write}},
		"nothing shown":             {"host/b", flush, false, nil},
		"another's":                 {"host/thief", flush, false, []*pb.Grant{write}},
		"its own signature":         {"host/thief", flush, false, []*pb.Grant{grant("host/thief", &pb.Grant{Host: "thief", VolumeId: 7, Epoch: 3})}},
		"changed":                   {"host/b", flush, false, []*pb.Grant{changed}},
		"an older epoch":            {"host/b", flush, false, []*pb.Grant{grant("meta/1", &pb.Grant{Host: "b", VolumeId: 7, Epoch: 2})}},
		"only to read":              {"host/b", flush, false, []*pb.Grant{read}},
		"a copy is not his to drop": {"host/b", drop, false, []*pb.Grant{write}},
		"layers without a seal":     {"host/thief", layers, false, nil},
		"frozen, without a grant":   {"host/thief", frozen, false, nil},
		"frozen, by the writer's":   {"host/b", frozen, false, []*pb.Grant{write}},
		"frozen, a higher layer":    {"host/b", frozen, false, []*pb.Grant{grant("meta/1", &pb.Grant{Host: "b", VolumeId: 7, Layer: 4})}},
	} {
		if got := served(t, addr, rings[c.who], c.q, c.show...); got != c.may {
			t.Errorf("%s: served %v", name, got)
		}
	}
	go func() { // the store holds reads until it is told to answer
		for st.answer() == 0 {
			<-st.came
		}
	}()
	if !served(t, addr, rings["host/b"], frozen, read) {
		t.Error("what was granted is not read")
	}
}

// Hosts need no grants while the cluster accepts unauthenticated peers. Once it requires
// authentication, their connections are closed and they must present grants.
func TestGrantsRequiredWithAuthentication(t *testing.T) {
	r, err := keyring.Open(filepath.Join(t.TempDir(), "keys"))
	if err != nil {
		t.Fatal(err)
	}
	list := &pb.Trust{Number: 1, Mode: keyring.Accept, Keys: []*pb.Identity{{Name: "host/a", Key: r.Key()}}}
	if err := r.Update(list); err != nil {
		t.Fatal(err)
	}
	st := newHeldStore()
	_, addr, _ := start(t, Config{Cluster: cluster, Keys: r, Stores: []Store{st}})
	flush := wire.Request{Kind: wire.Flush, ID: 1, Store: st.id, Volume: 7, Epoch: 3}
	if !served(t, addr, r, flush) {
		t.Fatal("a host with a key is refused in a cluster that asks for none")
	}
	a := asker{make(chan uint64, 100), make(chan uint64, 100), make(chan *wire.Reply, 1)}
	l := client.Dial(client.Config{Addr: addr, Cluster: cluster, Host: "a", Keys: r}, a)
	defer l.Close()
	<-a.up
	if err := r.Update(&pb.Trust{Number: 2, Mode: keyring.Require, Keys: slices.Clone(list.Keys)}); err != nil {
		t.Fatal(err)
	}
	select {
	case <-a.down:
	case <-time.After(patience):
		t.Fatal("who came without grants stays for ever")
	}
	if served(t, addr, r, flush) {
		t.Fatal("a host without a grant is served")
	}
}

// One host cannot take all connections from the others.
func TestConnectionLimitPerHost(t *testing.T) {
	s := New(Config{MaxConns: 4})
	open := func(name string) error {
		c := &conn{s: s, peer: keyring.Peer{Name: name}}
		s.conns[c] = true
		err := s.share(c)
		if err != nil {
			delete(s.conns, c)
		}
		return err
	}
	for i := range 4 {
		if err := open("host/a"); (err == nil) != (i < 3) {
			t.Errorf("connection %d of one host: %v", i+1, err)
		}
		if err := s.NearConnLimit(); (err != nil) != (i >= 2) {
			t.Errorf("the warning after connection %d: %v", i+1, err)
		}
	}
	if err := open("host/b"); err != nil {
		t.Errorf("another host: %v", err)
	}
}

// The connections together stay within the server's memory limit, and each makes progress.
func TestWindowTotalIsLimited(t *testing.T) {
	st := newHeldStore()
	q := func(i int) *wire.Request {
		return &wire.Request{Kind: wire.Write, ID: uint64(i), Store: st.id, Count: 1, Sums: []uint32{1}, Data: make([]byte, ids.BlockSize)}
	}
	_, addr, _ := start(t, Config{Stores: []Store{st}, AllBytes: 5 * int64(stream.Cost(q(0)))})
	a, b := greeted(t, addr), greeted(t, addr)
	for i := range 5 {
		a.send(q(i))
	}
	st.wait(t, 5)
	for i := range 3 { // one request is always admitted; the others wait for its reply
		b.send(q(i))
		st.wait(t, 1)
		if n := st.answer(); i > 0 && n != 1 || i == 0 && n != 6 {
			t.Fatalf("%d requests are at the store", n)
		}
		b.reply()
	}
}

// A timeout points to the network or a hung peer. Neither end must send an administrator looking for a wrong key.
func TestHandshakeTimeoutIsNoAuthenticationFailure(t *testing.T) {
	r, err := keyring.Open(filepath.Join(t.TempDir(), "keys"))
	if err != nil {
		t.Fatal(err)
	}
	if err := r.Update(&pb.Trust{Number: 1, Mode: keyring.Require, Keys: []*pb.Identity{{Name: "host/a", Key: r.Key()}}}); err != nil {
		t.Fatal(err)
	}
	s, addr, log := start(t, Config{Keys: r})
	hung, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer hung.Close()
	nc := expired{connect(t, hung.Addr().String()).nc.(*net.TCPConn)}
	if err := (&conn{s: s, nc: nc}).identify(); !errors.Is(err, os.ErrDeadlineExceeded) || strings.Contains(err.Error(), "authentication") {
		t.Errorf("the accepting side: %v", err)
	}
	if _, err := r.DialData(t.Context(), nc, "host/a"); !errors.Is(err, os.ErrDeadlineExceeded) || strings.Contains(err.Error(), "cannot verify") {
		t.Errorf("the dialling side: %v", err)
	}
	connect(t, addr).send(&wire.Request{Kind: wire.Ping, ID: 1})
	log.want(t, "authentication failed")
}

// expired is a connection whose deadlines have always passed.
type expired struct{ *net.TCPConn }

func (c expired) SetDeadline(time.Time) error { return c.TCPConn.SetDeadline(time.Unix(1, 0)) }
