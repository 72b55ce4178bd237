package device

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/check"
	"github.com/cairnstore/cairn/chaos/rig/traffic"
	"github.com/cairnstore/cairn/chunk/vault"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/userops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func TestNearestGateway(t *testing.T) {
	host := func(name, addr, zone string) *pb.HostState {
		return &pb.HostState{Up: true, Host: &pb.Host{Name: name, ControlAddr: addr + ":7111", Labels: map[string]string{"zone": zone}}}
	}
	// The test machine itself may have an address of a documentation range, so these are reserved ones.
	hosts := []*pb.HostState{host("far", "240.0.0.1", "b"), host("near", "240.0.0.2", "a"), host("replica", "240.0.0.3", "a"), host("here", "127.0.0.1", "a")}
	v := &pb.Volume{Members: []*pb.Member{{Host: "far", InSync: true}, {Host: "near"}, {Host: "replica", InSync: true}}}
	if got := (&locator{nodeZone: "a"}).locate(t.Context(), hosts[:3]).nearest(hosts[:3], v); got != hosts[2] {
		t.Errorf("a node in zone a that is not a host gets %v", got)
	}
	at := (&locator{nodeZone: "b"}).locate(t.Context(), hosts) // the zone of its host counts
	for _, want := range []string{"here", "replica", "near", "far", ""} {
		got := at.nearest(hosts, v)
		if got.GetHost().GetName() != want {
			t.Fatalf("got %v, want %q", got, want)
		}
		if got != nil {
			got.Host.Drained = true
		}
	}
}

// A node's volume is served by its own host whenever that is possible, and no move loses a write or
// fails a request.
func TestVolumeStaysWithLocalHost(t *testing.T) {
	const v, local = "v", "host-2"
	r := newRig(t, 3)
	must(t, r.CreateVolume(t.Context(), v, 16<<20, 3), r.CreateVolume(t.Context(), "single", 16<<20, 1))
	p := r.start(NodeConfig{Node: "a", Host: local, Dir: shortDir(t)})
	p.attach("single")
	p.advance("single", 0)
	p.detach("single")
	if got, err := r.ShowVolume(t.Context(), "single"); err != nil || len(got.Members) != 1 || got.Members[0].Host != local {
		t.Errorf("the only replica is on %+v: %v", got.Members, err)
	}
	r.cairn("volume", "rm", "single", "--now")

	l := check.NewLoad(check.Config{Dial: check.NBD(p.attach(v).Uri, nil), Seed: 3, Blocks: 256, Conns: 1, Depth: 4, Log: t.Logf})
	job := traffic.Start(t.Context(), l.Run)
	served := func(when string, locally bool) {
		t.Helper()
		from := l.History().NowNs()
		r.await("the gateway "+when, func() bool { d := p.look(v); return d.GetState() == "connected" && (d.Host == local) == locally })
		want := traffic.Completed(l) + 200
		r.await("requests "+when, func() bool { return traffic.Completed(l) >= want })
		t.Logf("%s: longest request %v", when, l.History().Longest(from, l.History().NowNs()).Round(time.Millisecond))
	}
	served("at first", true)
	must(t, r.Hold(local), r.Kill(local))
	served("after a crash", false)
	must(t, r.Release(local))
	served("after the restart", true)
	must(t, r.WaitInSync(t.Context(), v))
	r.cairn("host", "maintenance", local, "--for", "1h", "--force")
	served("in maintenance", false)
	r.cairn("host", "resume", local)
	served("after the maintenance", true)
	must(t, job.Stop())
	for _, k := range l.Stats().Kinds {
		if k.Unknown+k.Refused > 0 {
			t.Errorf("%s: %d cut off, %d refused", k.Kind, k.Unknown, k.Refused)
		}
	}
	_, err := l.ReadAll(t.Context())
	must(t, err, check.Linearizable(t.Context(), l.History()))
}

// A service dies together with its gateway. First it restarts, and later another node takes over.
func TestServiceAndGatewayDieTogether(t *testing.T) {
	const v = "v"
	r := newRig(t, 3)
	must(t, r.CreateVolume(t.Context(), v, 16<<20, 3))
	a := r.start(NodeConfig{Node: "a", Host: "host-1", Dir: shortDir(t)})
	a.attach(v)
	a.advance(v, 0)
	a.stop()
	must(t, r.Hold("host-1"), r.Kill("host-1"))
	a = r.node("a", a.dir)
	a.advance(v, 1)
	must(t, r.Release("host-1"), r.WaitInSync(t.Context(), v))

	gateway := a.look(v).GetHost()
	a.stop()
	must(t, r.Hold(gateway), r.Kill(gateway))
	begun := time.Now()
	r.cairn("volume", "detach", v, "--force")
	b := r.node("b", shortDir(t))
	b.attach(v)
	b.advance(v, 2)
	t.Logf("the next node has written after %v", time.Since(begun).Round(time.Millisecond))
	a = r.node("a", a.dir)
	r.await("the old node to notice", func() bool { return a.look(v).GetState() == "lost" })
	b.advance(v, 3)
}

// The nearest host has the cluster's key, so the metadata gives it the volume, but only another host
// has the former key that unlocks it. A key service that refuses one host has the same effect.
func TestVolumeLeavesHostThatCannotUnlockIt(t *testing.T) {
	const v, able, near = "v", "host-1", "host-2"
	r := newRig(t, 2)
	r.cairn("volume", "create", v, "--size", "16M", "--replicas", "1", "--encrypt")
	p := r.start(NodeConfig{Node: "a", Host: able, Dir: shortDir(t)})
	p.attach(v)
	p.advance(v, 0)
	p.stop()

	file := filepath.Join(r.Dir(), able, "config.toml")
	cfg, err := config.LoadHost(file)
	must(t, err)
	key := &cfg.Wraps[0]
	key.OldFiles = []string{key.File + ".old"}
	must(t, os.Rename(key.File, key.OldFiles[0]), vault.NewFile(key.File), config.Write(file, cfg), r.Restart(able))
	fingerprint, err := key.Fingerprint()
	must(t, err)
	l, err := userops.OpenLogin(r.loginAs("root", "admin"))
	must(t, err)
	meta := connect(l)
	defer func() { must(t, meta.Close()) }()
	r.await("the new key on both hosts", func() bool {
		hosts, _ := meta.Hosts(t.Context())
		return len(hosts) == 2 && hosts[0].Host.Wraps[key.Name] == fingerprint && hosts[1].Host.Wraps[key.Name] == fingerprint
	})
	r.cairn("key", "adopt", key.Name, "--host", near)

	p = r.start(NodeConfig{Node: "a", Host: near, Dir: p.dir})
	p.awaitLog("cannot unlock volume")
	r.await("the end of the move", func() bool { return p.look(v).GetState() != "waiting" })
	if d := p.look(v); d.GetState() == Lost || d.GetHost() != able {
		t.Fatalf("after the failed move: %v", d)
	}
	p.advance(v, 1)

	p.detach(v)
	if d := p.attach(v); d.Host != able {
		t.Errorf("a new attachment: %v", d)
	}
	p.advance(v, 2)
}

// A request that meets a move waits for it, and one that meets another request is refused.
func TestRequestsWaitForMove(t *testing.T) {
	s := &Service{busy: map[string]activity{}}
	leave, err := s.enter(t.Context(), "v", moving)
	must(t, err)
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := s.enter(ended, "v", requested); status.Of(err) != status.Timeout {
		t.Errorf("during a move: %v", err)
	}
	go leave()
	_, err = s.enter(t.Context(), "v", requested)
	must(t, err)
	if _, err := s.enter(t.Context(), "v", requested); status.Of(err) != status.Conflict {
		t.Errorf("during a request: %v", err)
	}
}

// A slow host completes the first attach after the service has given it up and turned to another.
func TestFirstAttachContinuesAfterALateOne(t *testing.T) {
	r := newRig(t, 2)
	login, err := userops.OpenLogin(r.loginAs("operator", "operator"))
	must(t, err)
	meta := connect(login)
	defer meta.Close()
	must(t, r.CreateVolume(t.Context(), "v", 16<<20, 1))
	before, err := meta.Volume(t.Context(), "v")
	must(t, err)
	request := &pb.AttachVolumeRequest{Volume: "v", Client: clientID("operator@machine", nil)}
	_, err = metaclient.OnHost(t.Context(), meta, "host-1", pb.HostControlClient.AttachVolume, request)
	must(t, err)

	g := &gateways{meta: meta, volume: "v", client: request.Client, locator: &locator{}, tried: []string{"host-1"}}
	c, err := g.anyHost(t.Context(), before, request)
	must(t, err)
	if must(t, c.Close()); *g.at.Load() != "host-2" {
		t.Errorf("%s serves the volume", *g.at.Load())
	}
}
