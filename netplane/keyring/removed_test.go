package keyring

import (
	"errors"
	"io"
	"net"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// bothEnds are those of a connection, until the test ends.
func bothEnds(t *testing.T) (out, in net.Conn) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	if out, err = net.Dial("tcp", l.Addr().String()); err == nil {
		in, err = l.Accept()
	}
	if err = errors.Join(err, l.Close()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _, _ = out.Close(), in.Close() })
	return out, in
}

// connect returns a client's end of a connection that stays open, and who the server says it is.
func connect(t *testing.T, client, server *Ring) (net.Conn, Peer) {
	t.Helper()
	out, in := bothEnds(t)
	var p Peer
	var serr error
	var wg sync.WaitGroup
	wg.Go(func() { _, p, serr = server.Accept(in) })
	out, err := client.Dial(t.Context(), out, AnyMeta)
	if wg.Wait(); err != nil || serr != nil {
		t.Fatal(err, serr)
	}
	return out, p
}

func awaitEnd(t *testing.T, c net.Conn) {
	t.Helper()
	err := c.SetReadDeadline(time.Now().Add(20 * time.Second))
	if err == nil {
		_, err = c.Read(make([]byte, 1))
	}
	if !errors.Is(err, io.EOF) {
		t.Errorf("the connection stays open: %v", err)
	}
}

func takeAnotherKey(t *testing.T, r *Ring) {
	t.Helper()
	_, err := r.Next()
	if err = errors.Join(err, r.TakeNext()); err != nil {
		t.Fatal(err)
	}
}

// amend gives a ring its next list.
func amend(t *testing.T, r *Ring, change func(*pb.Trust)) {
	t.Helper()
	next := proto.CloneOf(r.Trust())
	next.Number++
	change(next)
	if err := r.Update(next); err != nil {
		t.Fatal(err)
	}
}

// A connection outlives its key when the machine takes another one, and not when the machine
// is shut out: also if its name has a new key by then.
func TestARemovalEndsConnectionsOfEarlierKeys(t *testing.T) {
	node, host, other, _ := world(t, Require)
	c, p := connect(t, host, node)
	takeAnotherKey(t, host)
	amend(t, node, func(l *pb.Trust) {
		l.Keys[1].RemovedUnixNs, l.Keys[1].Replaced = 1, true
		l.Keys = append(l.Keys, &pb.Identity{Name: "host/host-1", Key: host.Key()})
	})
	if now := node.now(p); now.Name != "host/host-1" || node.list.Load().closed(p) {
		t.Fatalf("a change of its key cuts a host off: %v", now)
	}
	amend(t, node, func(l *pb.Trust) {
		l.Keys[2].RemovedUnixNs = 2
		l.Keys = append(l.Keys, &pb.Identity{Name: "host/host-1", Key: other.Key()})
	})
	if now := node.now(p); now.Name != "" {
		t.Fatalf("a host that was shut out is still %s", now.Name)
	}
	awaitEnd(t, c)
}

// A key that never stood in the list counts as long as the one that has signed it.
func TestARemovalEndsKeysThatWereVouchedFor(t *testing.T) {
	node, host, _, _ := world(t, Require)
	takeAnotherKey(t, host)
	c, p := connect(t, host, node)
	if now := node.now(p); now.Name != "host/host-1" {
		t.Fatalf("it is %v", now)
	}
	amend(t, node, func(l *pb.Trust) { l.Keys[1].RemovedUnixNs = 1 })
	if now := node.now(p); now.Name != "" {
		t.Fatalf("a host that was shut out is still %s", now.Name)
	}
	awaitEnd(t, c)
}

// Who takes his time between the handshake and his grants does not outlast his removal.
func TestARemovalDuringAHandshake(t *testing.T) {
	node, host, _, _ := world(t, Require)
	out, in := bothEnds(t)
	accepted := make(chan error, 1)
	go func() {
		_, err := node.AcceptData(in)
		accepted <- err
	}()
	c, err := host.dial(t.Context(), out, is(AnyMeta))
	if err != nil {
		t.Fatal(err)
	}
	amend(t, node, func(l *pb.Trust) { l.Keys[1].RemovedUnixNs = 1 })
	_ = showGrants(c, nil) // the server may have refused it already
	if err := <-accepted; !errors.Is(err, status.Permission) {
		t.Errorf("it gets in: %v", err)
	}
}

// A token stays good when the nodes that it names have changed their keys.
func TestATicketOutlivesTheKeysOfNodes(t *testing.T) {
	node, _, stranger, _ := world(t, Require)
	ticket := NewTicket(AnyHost, []*pb.NodeReply{{Addr: "10.0.0.1:7100", Key: node.Key()}})
	takeAnotherKey(t, node)
	out, in := bothEnds(t)
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { _, _, _ = node.Accept(in) })
	if _, _, err := stranger.TicketCredentials(ticket).ClientHandshake(t.Context(), "", out); err != nil {
		t.Error(err)
	}
}
