package device

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/userops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// A detach waits for a hung gateway, and meanwhile a failover takes the volume to another one. The
// old gateway then either stays silent, or reports that it has detached the volume.
func TestDetachFollowsFailover(t *testing.T) {
	r := newRig(t, 3)
	login, err := userops.OpenLogin(r.loginAs("operator", "operator"))
	must(t, err)
	meta := connect(login)
	defer meta.Close()
	p := r.node("a", shortDir(t))
	session := &admin.Session{Meta: meta, Say: t.Logf}
	byClient := func(ctx context.Context, v *pb.Volume) error {
		return (&gateways{meta: meta, admin: session, volume: v.Name, client: v.Client}).leave(ctx, true)
	}
	byAdmin := func(ctx context.Context, v *pb.Volume) error {
		return volumeops.Volumes(session).Detach(ctx, volumeops.DetachVolume{Name: v.Name, Force: true})
	}
	byOtherClient := func(ctx context.Context, v *pb.Volume) error {
		return (&gateways{meta: meta, admin: session, volume: v.Name, client: "other"}).free(ctx, v, true)
	}
	byEviction := func(ctx context.Context, v *pb.Volume) (err error) { // as the CSI controller does
		for {
			if err = volumeops.Volumes(session).Evict(ctx, v); status.Of(err) != status.Fenced {
				return err
			}
			if v, err = meta.Volume(ctx, v.Name); err != nil {
				return err
			}
		}
	}
	for i, c := range []struct {
		detach func(context.Context, *pb.Volume) error
		hang   time.Duration // a detach gives a gateway three seconds
	}{{byClient, 4 * time.Second}, {byClient, 2 * time.Second}, {byAdmin, 2 * time.Second}, {byOtherClient, 2 * time.Second}, {byEviction, 2 * time.Second}} {
		name := fmt.Sprint("v", i)
		must(t, r.CreateVolume(t.Context(), name, 16<<20, 3))
		p.attach(name)
		p.advance(name, 0)
		v, err := meta.Volume(t.Context(), name)
		hosts, herr := meta.Hosts(t.Context())
		must(t, err, herr)
		next := hosts[slices.IndexFunc(hosts, func(h *pb.HostState) bool { return h.Host.Name != v.HolderHost })].Host

		done := make(chan error)
		go func() { done <- r.Pause(v.HolderHost, c.hang) }()
		time.Sleep(300 * time.Millisecond)
		go func() { done <- c.detach(t.Context(), v) }()
		time.Sleep(300 * time.Millisecond)
		_, err = metaclient.CallHost(t.Context(), meta, next, pb.HostControlClient.AttachVolume,
			&pb.AttachVolumeRequest{Volume: name, Client: v.Client, AfterEpoch: v.Epoch})
		t.Logf("case %d: the failover returns %v", i, err) // on a slow machine the detach may come first
		must(t, <-done, <-done)

		if v, err = meta.Volume(t.Context(), name); err != nil || v.Client != "" {
			t.Errorf("case %d: after the detach, %s serves the volume for %q: %v", i, v.GetHolderHost(), v.GetClient(), err)
		}
	}
}

// A failover must name an epoch of the client, or the new gateway cannot tell which losses concern it.
func TestContinuedAttachmentKnowsItsEpoch(t *testing.T) {
	r := newRig(t, 1)
	login, err := userops.OpenLogin(r.login("laptop"))
	must(t, err)
	meta := connect(login)
	defer meta.Close()
	must(t, r.CreateVolume(t.Context(), "v", 16<<20, 1))
	// A running service would reconnect, and so end the connection of its successor.
	_, err = metaclient.OnHost(t.Context(), meta, "host-1", pb.HostControlClient.AttachVolume, &pb.AttachVolumeRequest{Volume: "v", Client: clientID("root@machine", nil)})
	must(t, err)
	v, err := meta.Volume(t.Context(), "v")
	must(t, err)
	g := &gateways{meta: meta, volume: v.Name, client: v.Client}
	c, err := g.first(t.Context(), false)
	must(t, err)
	if must(t, c.Close()); g.since != v.Epoch {
		t.Errorf("a failover would name epoch %d, want %d", g.since, v.Epoch)
	}
}

// The kernel would mix the blocks that it has cached with those from after a recovery, or of another volume.
func TestSnapshotDoesNotReconnectToOtherData(t *testing.T) {
	r := newRig(t, 1)
	login, err := userops.OpenLogin(r.login("laptop"))
	must(t, err)
	meta := connect(login)
	defer meta.Close()
	must(t, r.CreateVolume(t.Context(), "v", 16<<20, 1))
	v, err := meta.Volume(t.Context(), "v")
	must(t, err)
	for _, was := range []ids.Binding{{Volume: ids.VolumeID(v.Id), RecoveredUnixNs: -1}, {Volume: ids.VolumeID(v.Id + 1)}} {
		g := &gateways{meta: meta, volume: "v@s"}
		g.bound.Store(&was)
		if _, err := g.snapshot(t.Context()); !isFinal(err) || status.Of(err) != status.Fenced {
			t.Errorf("the reconnect with %+v returned %v", was, err)
		}
	}
	if v.Recovered = (&pb.Recovered{UnixNs: 3}); (&gateways{volume: "v@s"}).bind(v) != nil {
		t.Error("the snapshot of a recovered volume cannot be attached")
	}
	loss := &pb.DataLoss{UnixNs: 2, RecoveredUnixNs: 1}
	if own, inherited := lastRecovery(&pb.Volume{DataLoss: loss}), lastRecovery(&pb.Volume{DataLoss: loss, Origin: &pb.Origin{}}); own != 1 || inherited != 2 {
		t.Errorf("the last recovery is %d, and %d for a clone", own, inherited)
	}
	loss.ParentRecoveredEpoch = 1
	if flat, old := lastRecovery(&pb.Volume{DataLoss: loss}), lastRecovery(&pb.Volume{Recovered: &pb.Recovered{UnixNs: 3}}); flat != 2 || old != 3 {
		t.Errorf("the last recovery is %d after a flatten, and %d in an older state", flat, old)
	}
}
