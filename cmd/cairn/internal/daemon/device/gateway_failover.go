package device

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/internal/linux"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Timeouts that decide when a volume fails over to another gateway. A gateway whose process alone
// was killed is usually back sooner, and still has the volume.
const (
	dialWait       = 3 * time.Second        // for a connection, including its handshake
	aliveWait      = 5 * time.Second        // for a host's reply, unless another host's reply shows that it is late
	aliveLeast     = 250 * time.Millisecond // the least time that a host gets after another host has replied
	attachWait     = 12 * time.Second       // for an attach on another host; longer than a lease
	attachBackoffs = 3                      // how often that doubles while attaches time out
	stayFor        = 150 * time.Millisecond // before leaving an unreachable gateway
	refusedWait    = time.Second            // before a node asks again with a credential that was refused
)

// NodeTag is the tag in which the CSI controller records the node to which a volume is published, as
// NODE@CLUSTER.
const NodeTag = "csi-node"

// publishedTo returns the Kubernetes node to which a volume is published, or "".
func publishedTo(v *pb.Volume) string {
	node, _, _ := strings.Cut(v.Tags[NodeTag], "@")
	return node
}

// move asks for a failover to a particular host.
type move struct {
	to   *pb.Host
	done chan error // has room for the result
}

// gateways finds the gateway that serves a volume for a client, and moves the volume to another one
// after a failure.
type gateways struct {
	meta    *metaclient.Client
	admin   *admin.Session // uses meta
	volume  string
	client  string // this machine's client id
	node    string // Config.Node
	locator *locator

	move  atomic.Pointer[move]   // for the next reconnect; nil if there is none
	at    atomic.Pointer[string] // the host that serves the volume, or served it last
	dead  atomic.Pointer[string] // the host that failed a liveness check or an attach
	host  string                 // the host that is unreachable
	lost  time.Time              // since when it is unreachable; zero if it is reachable
	tried []string               // hosts that have failed to serve the volume since then
	fresh bool                   // the volume was never attached before; set by first
	since uint32                 // the epoch of the first attach that succeeded, or that this process continued
	slow  int                    // consecutive attaches that timed out; at most attachBackoffs

	bound atomic.Pointer[ids.Binding] // of the first attach, or nil
}

func (g *gateways) binding() ids.Binding {
	if b := g.bound.Load(); b != nil {
		return *b
	}
	return ids.Binding{}
}

// bind refuses v, which has the attachment's name now, unless it has the data that was first attached.
func (g *gateways) bind(v *pb.Volume) error {
	_, snapshot := ids.ParseName(g.volume)
	was, now := g.binding(), state.BindingOf(v, snapshot)
	if snapshot != "" { // which may be gone
		now.Volume, now.RecoveredUnixNs = ids.VolumeID(v.Id), lastRecovery(v)
	}
	switch {
	case !was.Known():
		g.bound.Store(&now)
	case was.Check(g.volume, now) != nil:
		return final{status.Errorf(status.Fenced, "%s was removed, replaced or rolled back: detach the device, and attach it again", g.volume)}
	case snapshot != "" && now.RecoveredUnixNs > was.RecoveredUnixNs:
		return final{status.Errorf(status.Fenced, "a recovery may have changed the data of snapshot %s: detach the device, and attach it again", g.volume)}
	}
	return nil
}

// first makes the initial attach for this client.
func (g *gateways) first(ctx context.Context, force bool) (*client.Client, error) {
	v, err := g.meta.Volume(ctx, g.volume)
	if err == nil {
		err = g.bind(v)
	}
	if err != nil {
		return nil, err
	}
	if to := publishedTo(v); g.node != "" && to != "" && to != g.node && !force {
		return nil, status.Errorf(status.Held, "volume %s is published to node %s, not to %s", v.Name, to, g.node)
	}
	if v.HolderHost != "" && v.Client != g.client && !v.Borrowed && !v.Maintenance {
		if err := g.free(ctx, v, force); err != nil {
			return nil, err
		}
		v.HolderHost = ""
	}
	g.fresh = v.Epoch == 0 && v.Origin == nil
	if v.Client == g.client && v.HolderHost != "" { // left over from an earlier process of this service
		g.since = v.Epoch
		return g.next(ctx)
	}
	return g.anyHost(ctx, v, &pb.AttachVolumeRequest{Volume: g.volume, Client: g.client})
}

// anyHost attaches the volume on the best host that responds and has its encryption keys.
func (g *gateways) anyHost(ctx context.Context, v *pb.Volume, r *pb.AttachVolumeRequest) (*client.Client, error) {
	encrypted := v.WrappedBy != "" || len(v.OtherKeys)+len(v.OriginKeys) > 0
	for refused := error(nil); ; {
		h, err := g.choose(ctx, v)
		if err != nil {
			return nil, cmp.Or(refused, err)
		}
		c, err := g.attach(ctx, h, r)
		if status.Of(err) == status.Held && r.Client != "" { // a host that had not replied in time may have attached it
			if now, verr := g.meta.Volume(ctx, g.volume); verr == nil && now.Client == g.client && now.Id == v.Id {
				g.since = now.Epoch
				c, err = g.failOver(ctx, h, now)
			}
		}
		switch k := status.Of(err); {
		case err == nil || ctx.Err() != nil:
			return c, err
		case k == status.Unavailable || k == status.Timeout:
		case encrypted && k != status.Held && !g.meta.ForTenant(): // the role attach cannot see which hosts have a key
			refused = cmp.Or(refused, err)
		default:
			return nil, err
		}
		g.tried = append(g.tried, h.Name)
		_ = linux.Sleep(ctx, redialEvery) // a tenant user may get the same host again; choose notices the end of ctx
	}
}

// free detaches a volume from its host, if it is not in use there.
func (g *gateways) free(ctx context.Context, v *pb.Volume, force bool) error {
	if v.Client != "" && !force {
		if !sameMachine(v.Client, g.client) && (g.node == "" || publishedTo(v) != g.node) {
			return status.Errorf(status.Held, "volume %s is attached by %s: run `cairn device detach %s` there, or take it over with --force", v.Name, v.Client, v.Name)
		}
		if err := g.awaitGone(ctx, v); err != nil {
			return err
		}
	}
	if v.Client != "" && force {
		return g.detachClient(ctx, v.Client, true)
	}
	err := volumeops.Volumes(g.admin).EndEpoch(ctx, v, force)
	if status.Of(err) == status.NotFound {
		return nil
	}
	return err
}

// next reconnects to the volume on its current host or, if that host is lost, on another one.
func (g *gateways) next(ctx context.Context) (*client.Client, error) {
	v, err := g.meta.Volume(ctx, g.volume)
	if status.Of(err) == status.Permission && g.node != "" { // a new credential may be on its way
		return nil, errors.Join(err, linux.Sleep(ctx, refusedWait))
	}
	if k := status.Of(err); k == status.NotFound || k == status.Permission {
		return nil, final{err}
	}
	if err != nil {
		return nil, err
	}
	if v.HolderHost == "" || v.Client != g.client {
		return nil, final{status.Errorf(status.Fenced, "volume %s was taken over: it is attached for another client, or detached", v.Name)}
	}
	if err := g.bind(v); err != nil {
		return nil, err
	}
	if m := g.move.Swap(nil); m != nil {
		c, err := g.failOver(ctx, m.to, v)
		if err != nil { // the last gateway still works, so do not wait for this one
			g.dead.Store(&m.to.Name)
		}
		m.done <- err
		return c, err
	}
	holder, err := g.meta.Host(ctx, v.HolderHost)
	if err != nil {
		return nil, err
	}
	if dead := g.dead.Swap(nil); dead != nil && *dead == v.HolderHost {
		g.host, g.lost = v.HolderHost, time.Now().Add(-stayFor)
		err = status.Errorf(status.Unavailable, "host %s does not respond", v.HolderHost)
	} else {
		c, oerr := g.open(ctx, holder.Host)
		if oerr == nil {
			return c, nil
		}
		if status.Of(oerr) == status.NotFound { // the host is up, but its attach is incomplete or was interrupted
			return g.failOver(ctx, holder.Host, v)
		}
		err = oerr
	}
	if g.lost.IsZero() || g.host != v.HolderHost {
		g.host, g.lost = v.HolderHost, time.Now()
	}
	if time.Since(g.lost) < stayFor {
		return nil, err
	}
	h, cerr := g.choose(ctx, v)
	if cerr != nil {
		g.tried = nil
		return nil, fmt.Errorf("%w; %w", err, cerr)
	}
	return g.failOver(ctx, h, v)
}

// failOver continues the attachment that v shows on a host. A host that fails, for example because
// it cannot unlock the volume, may have become its holder all the same. The next attempt leaves it.
func (g *gateways) failOver(ctx context.Context, h *pb.Host, v *pb.Volume) (*client.Client, error) {
	c, err := g.attach(ctx, h, &pb.AttachVolumeRequest{Volume: g.volume, Client: g.client, AfterEpoch: v.Epoch, FirstEpoch: g.since})
	if err == nil {
		return c, nil
	}
	if !slices.Contains(g.tried, h.Name) {
		g.tried = append(g.tried, h.Name)
	}
	if k := status.Of(err); k != status.Unavailable && k != status.Timeout && k != status.Conflict {
		g.dead.Store(&h.Name)
	}
	return nil, err
}

// alive checks whether the gateway's process responds. It queries another host at the same time,
// because this machine may be the slow one. The gateway counts as dead if it has not replied after
// twice the time that the other host took.
func (g *gateways) alive(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, aliveWait)
	defer cancel()
	at := g.at.Load()
	hosts, err := g.meta.Hosts(ctx)
	its := slices.IndexFunc(hosts, func(h *pb.HostState) bool { return h.Host.Name == *at })
	other := slices.IndexFunc(hosts, func(h *pb.HostState) bool { return h.Host.Name != *at && h.Up })
	if err != nil || its < 0 || other < 0 { // a failover would be impossible anyway
		return true
	}
	begun := time.Now()
	mine, others := make(chan bool, 1), make(chan bool, 1)
	go func() { mine <- g.answers(ctx, hosts[its].Host) }()
	go func() { others <- g.answers(ctx, hosts[other].Host) }()
	late := make(<-chan time.Time)
	for {
		select {
		case lives := <-mine:
			if !lives && ctx.Err() == nil {
				g.dead.Store(at)
				return false
			}
			return true
		case answered := <-others:
			if answered {
				late = time.After(max(time.Since(begun), aliveLeast))
			}
		case <-late:
			g.dead.Store(at)
			return false
		}
	}
}

// answers reports whether a host's process replies at all, even with an error.
func (g *gateways) answers(ctx context.Context, h *pb.Host) bool {
	_, err := metaclient.CallHost(ctx, g.meta, h, pb.HostControlClient.VolumeStats, &pb.VolumeRef{Volume: g.volume})
	k := status.Of(err)
	return k != status.Unavailable && k != status.Timeout
}

func (g *gateways) answersSoon(ctx context.Context, h *pb.Host) bool {
	ctx, cancel := context.WithTimeout(ctx, aliveWait)
	defer cancel()
	return g.answers(ctx, h)
}

// attach makes a host serve the volume, and opens it there.
func (g *gateways) attach(ctx context.Context, h *pb.Host, r *pb.AttachVolumeRequest) (*client.Client, error) {
	if !g.answersSoon(ctx, h) {
		return nil, status.Errorf(status.Unavailable, "host %s does not respond", h.Name)
	}
	actx, cancel := context.WithTimeout(ctx, attachWait<<g.slow)
	defer cancel()
	rep, err := metaclient.CallHost(actx, g.meta, h, pb.HostControlClient.AttachVolume, r)
	if err != nil {
		if actx.Err() != nil || status.Of(err) == status.Timeout {
			g.slow = min(g.slow+1, attachBackoffs)
		}
		return nil, err
	}
	g.slow, g.since = 0, cmp.Or(g.since, rep.Epoch)
	return g.open(ctx, h)
}

// open connects to a host that has the volume attached for this client.
func (g *gateways) open(ctx context.Context, h *pb.Host) (*client.Client, error) {
	ctx, cancel := context.WithTimeout(ctx, dialWait)
	defer cancel()
	nc, err := g.meta.DialExport(ctx, h, g.volume, g.client)
	if err != nil {
		return nil, err
	}
	c, err := client.Open(ctx, nc, g.volume)
	if err == nil {
		g.at.Store(&h.Name)
		g.lost, g.tried = time.Time{}, nil
	}
	return c, err
}

// choose picks the nearest host that has not been tried.
func (g *gateways) choose(ctx context.Context, v *pb.Volume) (*pb.Host, error) {
	if g.meta.ForTenant() {
		return g.assignedHost(ctx, v)
	}
	hosts, err := g.meta.Hosts(ctx)
	if err != nil {
		return nil, err
	}
	h := g.locator.locate(ctx, hosts).nearest(slices.DeleteFunc(slices.Clone(hosts), func(h *pb.HostState) bool {
		return h.Host.Name == v.HolderHost || slices.Contains(g.tried, h.Host.Name)
	}), v)
	if h == nil {
		return nil, status.Errorf(status.Unavailable, "no other host can serve volume %s: `cairn host ls` shows which are up", v.Name)
	}
	return h.Host, nil
}

// assignedHost returns the host that the metadata service picks for a tenant's volume. Tenant users
// do not choose hosts.
func (g *gateways) assignedHost(ctx context.Context, v *pb.Volume) (*pb.Host, error) {
	name, err := g.meta.PlaceVolume(ctx, g.volume)
	if err != nil {
		return nil, err
	}
	if name == v.HolderHost {
		return nil, status.Errorf(status.Unavailable, "host %s serves volume %s, but is unreachable", name, v.Name)
	}
	h, err := g.meta.Host(ctx, name)
	return h.GetHost(), err
}

// snapshot opens VOLUME@SNAPSHOT, which any host can serve.
func (g *gateways) snapshot(ctx context.Context) (*client.Client, error) {
	base, _ := ids.ParseName(g.volume)
	v, err := g.meta.Volume(ctx, base)
	if err == nil {
		err = g.bind(v)
	}
	if err != nil {
		return nil, err
	}
	v.HolderHost = ""
	c, err := g.anyHost(ctx, v, &pb.AttachVolumeRequest{Volume: g.volume})
	g.tried = nil
	return c, err
}

// lastRecovery returns when the data of a volume's snapshots may last have changed, or 0. A clone records
// its parent's recovery only as a loss, which outlasts a flatten.
func lastRecovery(v *pb.Volume) int64 {
	if v.Origin != nil || v.GetDataLoss().GetParentRecoveredEpoch() > 0 {
		return v.GetDataLoss().GetUnixNs()
	}
	return max(v.GetDataLoss().GetRecoveredUnixNs(), v.GetRecovered().GetUnixNs()) // the latter before state version 8
}

// leave detaches the volume.
func (g *gateways) leave(ctx context.Context, force bool) error {
	if ids.IsSnapshot(g.volume) {
		return nil // a snapshot export closes automatically when it has no clients
	}
	return g.detachClient(ctx, g.client, force)
}

// detachClient ends a client's attachment, and follows it if a failover moves it meanwhile.
func (g *gateways) detachClient(ctx context.Context, client string, force bool) error {
	for tried := uint32(0); ; {
		v, err := g.meta.Volume(ctx, g.volume)
		if status.Of(err) == status.NotFound || err == nil && (v.HolderHost == "" || v.Client != client) {
			return nil
		}
		if err != nil {
			return err
		}
		unserved := v.Epoch == tried // the host's attach is incomplete or was interrupted
		err = volumeops.Volumes(g.admin).EndEpoch(ctx, v, force || unserved)
		again := status.Of(err) == status.Fenced || status.Of(err) == status.NotFound && !unserved
		if !again || linux.Sleep(ctx, redialEvery) != nil {
			return err
		}
		tried = v.Epoch
	}
}

// final marks an error after which, according to the metadata, no gateway will serve this client
// again.
type final struct{ error }

// Unwrap exposes the error's status kind.
func (f final) Unwrap() error { return f.error }

func isFinal(err error) bool {
	var f final
	return errors.As(err, &f)
}
