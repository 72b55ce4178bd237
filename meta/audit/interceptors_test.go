package audit

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

type fakeStream struct {
	grpc.ServerStream
	ctx context.Context
}

func (s fakeStream) Context() context.Context { return s.ctx }

func (fakeStream) SendMsg(any) error { return nil }

func (fakeStream) RecvMsg(m any) error {
	m.(*pb.VMRef).Vm = "web"
	return nil
}

// A console has a line while it is open, and another afterwards.
func TestStreamIsLoggedAtItsStart(t *testing.T) {
	l := newTestLog(t, Settings{})
	err := l.Stream(nil, fakeStream{ctx: t.Context()}, &grpc.StreamServerInfo{FullMethod: pb.HostControl_ReachVM_FullMethodName}, func(_ any, s grpc.ServerStream) error {
		for range 2 {
			if err := s.RecvMsg(&pb.VMRef{}); err != nil {
				return err
			}
		}
		if got := l.entries(""); len(got) != 1 || got[0].Outcome != Started || got[0].Of != "vm=web" {
			t.Errorf("while it is open: %+v", got)
		}
		return nil
	})
	if got := l.entries(""); err != nil || len(got) != 2 || got[1].Outcome != Done || got[1].Of != "vm=web" {
		t.Errorf("%+v, %v", got, err)
	}
}

// A stream's outcome is the failure in its reply, and not an error that the caller's leaving has caused.
func TestOutcomeOfAStream(t *testing.T) {
	l := newTestLog(t, Settings{})
	ctx, hangUp := context.WithCancel(t.Context())
	defer hangUp()
	for i, c := range []struct {
		want   string
		handle func(grpc.ServerStream) error
	}{
		{"there is no such VM", func(s grpc.ServerStream) error {
			return s.SendMsg(&pb.ReachVMReply{Status: uint32(status.NotFound), Detail: "there is no such VM"})
		}},
		{closedByCaller, func(grpc.ServerStream) error { hangUp(); return os.ErrClosed }},
	} {
		_ = l.Stream(nil, fakeStream{ctx: ctx}, &grpc.StreamServerInfo{FullMethod: pb.HostControl_ReachVM_FullMethodName}, func(_ any, s grpc.ServerStream) error {
			return errors.Join(s.RecvMsg(&pb.VMRef{}), c.handle(s))
		})
		if got := l.entries("")[2*i+1].Outcome; got != c.want {
			t.Errorf("%q, want %q", got, c.want)
		}
	}
}

// rings returns a ring for each name, with a trust list of all of them.
func rings(t *testing.T, names ...string) (out []*keyring.Ring) {
	trust := &pb.Trust{Number: 1, Mode: keyring.Require}
	for _, name := range names {
		r, err := keyring.Open(t.TempDir())
		if err != nil {
			t.Fatal(err)
		}
		out, trust.Keys = append(out, r), append(trust.Keys, &pb.Identity{Name: name, Key: r.Key()})
	}
	for _, r := range out {
		if err := r.Update(trust); err != nil {
			t.Fatal(err)
		}
	}
	return out
}

// Only a metadata node can name a client's address.
func TestClientAddressCannotBeForged(t *testing.T) {
	keys := rings(t, "meta/m1", "host/h1", "user/ann")
	node, host := &Log{cfg: Config{Keys: keys[0]}}, &Log{cfg: Config{Keys: keys[1]}}
	ctx, ann, addr := t.Context(), keyring.Peer{Name: "user/ann"}, "192.0.2.7:99"
	signed, call := ForClient(ctx, keys[0], ann, addr), Entry{Who: ann.Name, From: addr}
	changed := origin{ann.Name, "192.0.2.8:99", keys[0].Attest(clientLabel, origin{Who: ann.Name, Addr: addr}.statement())}
	for name, c := range map[string]struct {
		ctx        context.Context
		caller     keyring.Peer
		user, addr string
	}{
		"through the API":        {signed, ann, "", addr},
		"in a task of the API":   {KeepClient(ctx, signed), ann, "", addr},
		"with the node's key":    {signed, keyring.Peer{Name: "meta/m1"}, ann.Name, addr},
		"passed on by a node":    {node.passOn(ctx, call), keyring.Peer{Name: "meta/m1"}, ann.Name, addr},
		"without authentication": {ForClient(ctx, nil, keyring.Peer{}, addr), keyring.Peer{Anybody: true}, "", addr + " (unverified)"},
		"replayed by a host":     {signed, keyring.Peer{Name: "host/h1"}, "", ""},
		"signed by the user":     {ForClient(ctx, keys[2], ann, addr), ann, "", ""},
		"signed by a host":       {ForClient(ctx, keys[1], ann, addr), ann, "", ""},
		"unsigned":               {node.passOn(ctx, call), ann, "", ""},
		"with another address":   {changed.attach(ctx), ann, "", ""},
	} {
		md, _ := metadata.FromOutgoingContext(c.ctx)
		if user, addr := host.clientOf(metadata.NewIncomingContext(ctx, md), c.caller); user != c.user || addr != c.addr {
			t.Errorf("%s: %q at %q", name, user, addr)
		}
	}
}

// A client on a Unix socket is identified by its user and process.
func TestLocalClientsProcess(t *testing.T) {
	path := filepath.Join(t.TempDir(), "s")
	plain, err := net.Listen("unix", path)
	if err != nil {
		t.Fatal(err)
	}
	defer plain.Close()
	client, err := net.Dial("unix", path)
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	c, err := keyring.AsLocal(plain).Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	l := newTestLog(t, Settings{})
	l.Add(By(keyring.Peer{}, c.RemoteAddr()))
	l.OpenedExport(c, nil, "db", true, nil)
	process := fmt.Sprintf("uid=%d pid=%d", os.Getuid(), os.Getpid())
	if got := l.entries(""); got[0].Process != process || got[0].From != "" || got[1].Process != process || got[1].Who != fmt.Sprint("nbd/uid-", os.Getuid()) {
		t.Errorf("%+v", got)
	}
}

func (l *testLog) callBy(name, method string) *call {
	c := l.newCall(l.t.Context(), method)
	c.who = keyring.Peer{Name: name}
	return c
}

// Whatever may have had an effect gets a line, also from a caller that has used up its shares of
// reads and refusals.
func TestCallsWithAnEffectAreAlwaysWritten(t *testing.T) {
	l := newTestLog(t, Settings{MaxBytes: smallLog})
	const bob = "tenant/acme/bob"
	for i := range 100 {
		l.Record(Class(i%2), bulky(bob, i))
	}
	failed := func(k status.Kind) *pb.Result { return &pb.Result{Status: uint32(k), Detail: k.String()} }
	for _, c := range []struct {
		method   string
		req, rep any
		lines    int
	}{
		{pb.Meta_Query_FullMethodName, &pb.QueryRequest{}, &pb.QueryReply{}, 0},
		{pb.Meta_Query_FullMethodName, &pb.QueryRequest{Q: &pb.QueryRequest_Give{Give: &pb.GiveVolume{}}}, &pb.QueryReply{}, 1},
		{pb.Meta_Do_FullMethodName, &pb.Command{}, failed(status.Permission), 0},
		{pb.Meta_Do_FullMethodName, &pb.Command{}, failed(status.NotFound), 0},
		{pb.Meta_Do_FullMethodName, &pb.Command{}, failed(status.Unknown), 1},
		{pb.Meta_Do_FullMethodName, &pb.Command{}, &pb.Result{}, 1},
		{pb.HostControl_ExecVM_FullMethodName, &pb.ExecVMRequest{}, failed(status.Timeout), 1},
		{"/cairn.v1.HostControl/AddedLater", nil, nil, 1},
	} {
		before := len(l.entries(""))
		l.callBy(bob, c.method).ended(c.req, c.rep, nil)
		if got := len(l.entries("")) - before; got != c.lines {
			t.Errorf("%s %v, %v: %d lines", c.method, c.req, c.rep, got)
		}
	}
}
