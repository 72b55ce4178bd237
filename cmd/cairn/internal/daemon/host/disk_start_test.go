package host

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/chunk/mount"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/nbd"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/pb"
)

// startPatiently starts a host that never gives up on a disk. The first result waits for Start to return.
func (s *site) startPatiently(ctx context.Context, cfg *config.Host, timing diskTiming) (started func() (*Host, error), call *diskCall[*Host]) {
	timing.startStall, timing.start = time.Hour, time.Hour
	call = callDisk(func() (*Host, error) { return startTimed(ctx, cfg, slog.New(slog.DiscardHandler), timing) })
	started = func() (*Host, error) { <-call.done; return call.value, call.err }
	s.t.Cleanup(func() {
		if h, err := started(); err == nil {
			s.must(h.Close())
		}
	})
	return started, call
}

// reconnect opens volume v as a client of the host's previous process does.
func (s *site) reconnect(cfg *config.Host) (dev *nbdclient.Client) {
	s.t.Helper()
	eventually(s.t, "the gateway offers the volume", func() bool {
		var err error
		dev, err = nbdclient.Dial(s.t.Context(), nbd.UnixURI("v", cfg.NBD), nil)
		return err == nil
	})
	return dev
}

// use reads what site.write has written, writes elsewhere, and closes dev.
func (s *site) use(dev *nbdclient.Client) {
	s.t.Helper()
	got := make([]byte, len(siteText))
	_, rerr := dev.ReadAt(got, 0)
	_, werr := dev.WriteAt(siteText, 32<<20)
	if s.must(errors.Join(rerr, werr, dev.Flush(), dev.Close())); !bytes.Equal(got, siteText) {
		s.t.Fatalf("the volume reads %.40q", got)
	}
}

func (s *site) storesUp() (n int) {
	rep, err := s.admin.Query(s.t.Context(), &pb.QueryRequest{Q: &pb.QueryRequest_Hosts{Hosts: true}})
	s.must(err)
	for _, st := range rep.Hosts[0].Stores {
		if st.Up {
			n++
		}
	}
	return n
}

// The healthy disk serves while the start still waits for one disk's probe and for another's store.
func TestTheGatewayWaitsForNoStore(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	a, b, good := s.path("a"), s.path("b"), s.path("good")
	h := s.host(s.config("host-1", 1, good))
	s.write("host-1")
	s.must(h.Close())
	cfg := s.config("host-1", 1, a, b, good)
	s.must(s.host(cfg).Close())

	releaseA, releaseB := s.block(a, unix.F_WRLCK), s.block(b, unix.F_RDLCK)
	release := sync.OnceFunc(func() { releaseA(); releaseB() })
	defer release()
	started, call := s.startPatiently(t.Context(), cfg, usualTiming)
	eventually(t, "a heartbeat lists only the healthy store", func() bool { return s.storesUp() == 1 })
	s.use(s.reconnect(cfg))
	s.says(s.problems("host-1"), a+": its store is still being opened", b+": its store is still being opened")
	if s.read("host-1"); !call.pending() {
		t.Fatal("the start has not waited for the disks")
	}
	release()
	h, err := started()
	if s.must(err); !h.usesPaths(a, b, good) {
		t.Error("not all disks are in use")
	}
}

// The first store to open takes indefinitely to register.
func TestStoresRegisterConcurrently(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	cfg := s.config("host-1", 1, s.path("a"), s.path("b"))
	s.must(s.host(cfg).Close())
	eventually(t, "the stores are down", func() bool { return s.storesUp() == 0 })

	var taken atomic.Bool
	timing, released := usualTiming, make(chan struct{})
	defer close(released)
	timing.oldest = func(*mount.Store) time.Duration {
		if !taken.Swap(true) {
			<-released
		}
		return 0
	}
	s.startPatiently(t.Context(), cfg, timing)
	eventually(t, "the other store is up", func() bool { return s.storesUp() > 0 })
}

// A volume serves from its other replica while the only disk of its gateway's host hangs.
func TestAVolumeServesBeforeItsLocalStoreOpens(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	cfg := s.config("host-1", 1, s.path("bad"))
	h := s.host(cfg)
	s.host(s.config("host-2", 2, s.path("good")))
	_, err := s.admin.Do(t.Context(), &pb.Command{Op: &pb.Command_CreateVolume{CreateVolume: &pb.CreateVolume{Name: "v", SizeBytes: 64 << 20, Replicas: 2}}})
	s.must(err)
	dev := serve(t, s.admin, "v", "host-1")
	_, err = dev.WriteAt(siteText, 0)
	s.must(errors.Join(err, dev.Flush(), dev.Close()))
	inSync := func() bool {
		rep, err := s.admin.Query(t.Context(), &pb.QueryRequest{Q: &pb.QueryRequest_Volume{Volume: "v"}})
		s.must(err)
		m := rep.Volumes[0].Members
		return len(m) == 2 && m[0].InSync && m[1].InSync
	}
	eventually(t, "both replicas are in sync", inSync)
	s.must(h.Close())

	release := sync.OnceFunc(s.block(s.path("bad"), unix.F_RDLCK))
	defer release()
	_, call := s.startPatiently(t.Context(), cfg, usualTiming)
	if s.use(s.reconnect(cfg)); !call.pending() || inSync() {
		t.Fatal("the volume has waited for the disk")
	}
	release()
	eventually(t, "the late replica has resynced", inSync)
}

// A volume that is attached before its only store is open waits for it.
func TestAVolumeWaitsForItsOnlyStore(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	cfg := s.config("host-1", 1, s.path("late"))
	h := s.host(cfg)
	s.write("host-1")
	s.must(h.Close())

	release := sync.OnceFunc(s.block(s.path("late"), unix.F_RDLCK))
	defer release()
	s.startPatiently(t.Context(), cfg, usualTiming)
	dev := s.reconnect(cfg)
	release()
	s.use(dev)
}

// A host that is stopped while a store is being opened leaves everything to the next one.
func TestAnInterruptedStartReleasesEverything(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	cfg := s.config("host-1", 1, s.path("late"))
	h := s.host(cfg)
	s.write("host-1")
	s.must(h.Close())

	release := sync.OnceFunc(s.block(s.path("late"), unix.F_WRLCK))
	defer release()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	started, _ := s.startPatiently(ctx, cfg, usualTiming)
	s.must(s.reconnect(cfg).Close())
	stop()
	if _, err := started(); !errors.Is(err, context.Canceled) {
		t.Fatalf("Start returned %v", err)
	}
	release()
	s.host(cfg)
	s.read("host-1")
}
