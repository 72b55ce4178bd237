package local

import (
	"context"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/meta/client"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/pb"
)

// upFor runs the cluster of a directory in this process while f works with it.
func upFor(t *testing.T, dir string, f func(ctx context.Context, s *admin.Session)) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	ready, ended := make(chan struct{}), make(chan error, 1)
	go func() {
		ended <- Up(ctx, dir, Options{Hosts: 2, Metas: 1, Stores: 1, StoreSize: "1G", Who: "test", Say: t.Logf,
			Ready:  func(Started) { close(ready) },
			Ending: func([]string) error { return nil }})
	}()
	select {
	case <-ready:
	case err := <-ended:
		t.Fatal(err)
	}
	l, err := Open(dir)
	if err != nil {
		t.Fatal(err)
	}
	s := &admin.Session{Meta: client.New(client.Config{Addrs: l.MetaAddrs(), Who: "test"}), Who: "test", Say: t.Logf}
	f(ctx, s)
	if err := s.Meta.Close(); err != nil {
		t.Error(err)
	}
	cancel()
	if err := <-ended; err != nil {
		t.Errorf("the cluster ended: %v", err)
	}
}

// Data written to an in-process cluster is still there after the cluster restarts.
func TestUpKeepsDataAcrossRestart(t *testing.T) {
	const text = "what the last one wrote"
	dir := t.TempDir()
	open := func(ctx context.Context, s *admin.Session) *nbdclient.Client {
		uri, _, err := volumeops.Volumes(s).AttachOn(ctx, "v", "", false, false)
		if err != nil {
			t.Fatal(err)
		}
		dev, err := nbdclient.Dial(ctx, uri, nil)
		if err != nil {
			t.Fatal(err)
		}
		return dev
	}
	upFor(t, dir, func(ctx context.Context, s *admin.Session) {
		if _, err := s.Meta.Do(ctx, &pb.Command{Op: &pb.Command_CreateVolume{CreateVolume: &pb.CreateVolume{Name: "v", SizeBytes: 64 << 20, Replicas: 2}}}); err != nil {
			t.Fatal(err)
		}
		dev := open(ctx, s)
		if _, err := dev.WriteAt([]byte(text), 4096); err != nil {
			t.Error(err)
		}
		if err := dev.Close(); err != nil {
			t.Error(err)
		}
	})
	upFor(t, dir, func(ctx context.Context, s *admin.Session) {
		dev, got := open(ctx, s), make([]byte, len(text))
		if _, err := dev.ReadAt(got, 4096); err != nil || string(got) != text {
			t.Errorf("it reads %q: %v", got, err)
		}
		if err := dev.Close(); err != nil {
			t.Error(err)
		}
	})
}

// interrupter is a context that ends when it is consulted from a place that has not ended one before.
type interrupter struct {
	context.Context
	cancel context.CancelFunc
	places *sync.Map
}

func (c interrupter) consult() context.Context {
	var place [3]uintptr // enough to see through package context
	if runtime.Callers(3, place[:]); c.Context.Err() == nil {
		if _, seen := c.places.LoadOrStore(place, true); !seen {
			c.cancel()
		}
	}
	return c.Context
}

func (c interrupter) Done() <-chan struct{} { return c.consult().Done() }
func (c interrupter) Err() error            { return c.consult().Err() }

// A start is stopped at each place that can notice it. The next start finds nothing to complain of.
func TestUpEndsCleanlyAtAnyMomentOfItsStart(t *testing.T) {
	dir, places := t.TempDir(), new(sync.Map)
	for n, ready := 1, false; !ready; n++ {
		ctx, cancel := context.WithCancel(t.Context())
		err := Up(interrupter{ctx, cancel, places}, dir, Options{Hosts: 1, Metas: 1, Stores: 1, StoreSize: "128M", Who: "test",
			Say: func(format string, args ...any) {
				if format != "stopping" {
					t.Errorf(format, args...)
				}
			},
			Ready:  func(Started) { ready = true; cancel(); t.Log(n, "starts") },
			Ending: func([]string) error { return nil }})
		if err != nil {
			t.Fatalf("start %d: %v", n, err)
		}
	}
}
