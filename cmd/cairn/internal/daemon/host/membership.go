package host

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cairnstore/cairn/chunk/mount"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// A host's directory and its stores belong to one cluster. Either of two facts proves which: they
// carry the cluster's id, or the cluster's metadata knows the store's id, which is also random. The
// second covers clusters from before state version 7, and a cluster that was restored from a backup
// of that time and has therefore received a new id.

// clusterView is the metadata's list of hosts and stores at one point in time.
type clusterView struct {
	name, uuid string
	version    uint32    // of the state
	asked      time.Time // no later than that point
	hosts      map[string]*pb.HostState
	stores     map[ids.StoreID]*pb.StoreState
}

func (h *Host) queryCluster(ctx context.Context) (*clusterView, error) {
	c := &clusterView{asked: time.Now(), hosts: map[string]*pb.HostState{}, stores: map[ids.StoreID]*pb.StoreState{}}
	rep, err := h.meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Hosts{Hosts: true}})
	if err != nil {
		return nil, err
	}
	c.name, c.uuid, c.version = rep.ClusterId, rep.ClusterUuid, rep.StateVersion
	for _, hs := range rep.Hosts {
		c.hosts[hs.Host.Name] = hs
		for _, st := range hs.Stores {
			if id, err := ids.StoreIDFromBytes(st.Store.Id); err == nil {
				c.stores[id] = st
			}
		}
	}
	return c, nil
}

// viewCluster queries the metadata and verifies that it belongs to this host's cluster. An unnamed
// cluster receives the configured name, but only from a host that has never been in another
// cluster.
func (h *Host) viewCluster(ctx context.Context) (*clusterView, error) {
	c, err := h.queryCluster(ctx)
	if err != nil {
		return nil, err
	}
	if c.name != "" && c.name != h.cfg.Cluster {
		return nil, status.Errorf(status.Conflict, "host %s is configured for cluster %s, but its metadata nodes belong to cluster %s: correct one of them", h.cfg.Name, h.cfg.Cluster, c.name)
	}
	if err := h.checkDir(c); err != nil {
		return nil, err
	}
	if c.name == "" {
		_, err := h.meta.Do(ctx, &pb.Command{Op: &pb.Command_InitCluster{InitCluster: &pb.InitCluster{ClusterId: h.cfg.Cluster}}})
		if err != nil && status.Of(err) != status.Exists {
			return nil, err
		}
		return h.viewCluster(ctx) // another host may have named it first
	}
	if c.uuid == "" {
		return c, nil
	}
	if v := h.disks.inventory; v.ClusterUUID != c.uuid {
		v.FormerUUID, v.ClusterUUID = v.ClusterUUID, c.uuid
	}
	h.saveInventory()
	h.uuid.Store(&c.uuid)
	h.stateVersion.Store(c.version)
	return c, nil
}

// clusterUUID returns the id of this host's cluster, or "" if it has none yet.
func (h *Host) clusterUUID() string {
	if uuid := h.uuid.Load(); uuid != nil {
		return *uuid
	}
	return ""
}

// checkDir returns an error if the host's directory belongs to a different cluster than the
// metadata.
func (h *Host) checkDir(c *clusterView) error {
	own := h.disks.inventory.ClusterUUID
	if own != "" && own == c.uuid {
		return nil
	}
	recorded, err := mount.Recorded(h.cfg.Dir)
	if err != nil {
		return err
	}
	served := own != ""
	for id := range recorded {
		if c.stores[id] != nil {
			return nil
		}
		served = served || !h.disks.inventory.Created(id)
	}
	if !served {
		return nil
	}
	found := "its metadata nodes know none of its stores"
	switch {
	case c.name == "":
		found = "its metadata nodes are empty"
	case own != "" && c.uuid != "":
		found = fmt.Sprintf("its id is %s, and that of the metadata nodes is %s", own, c.uuid)
	}
	return status.Errorf(status.Conflict, "the directory %s of host %s belongs to another cluster named %s (%s). Its data is untouched: bring that cluster's metadata back (mount its directory, or `cairn meta restore`). To join this cluster instead, move the directory away",
		h.cfg.Dir, h.cfg.Name, h.cfg.Cluster, found)
}

// sameCluster wraps the metadata client for decisions that delete data. It rejects the replies of
// another cluster that has taken over the metadata addresses while the host is running.
type sameCluster struct {
	registry
	uuid func() string
}

// Query implements registry.
func (m sameCluster) Query(ctx context.Context, req *pb.QueryRequest) (*pb.QueryReply, error) {
	own := m.uuid()
	rep, err := m.registry.Query(ctx, req)
	if err == nil && own != "" && rep.ClusterUuid != own {
		return nil, status.Errorf(status.Conflict, "the metadata nodes no longer belong to this host's cluster (id %s): bring its metadata back, then restart the host", own)
	}
	return rep, err
}

// mayCreate refuses to create a store while one of this host is missing whose path the
// directory does not know, as after a reinstallation: it may belong at this very path.
func (h *Host) mayCreate(c *clusterView, d *hostDisk) error {
	recorded, err := mount.Recorded(h.cfg.Dir)
	if err != nil {
		return err
	}
	for _, st := range c.hosts[h.cfg.Name].GetStores() {
		if id, err := ids.StoreIDFromBytes(st.Store.Id); err == nil && !st.Store.Retired && !recorded[id] {
			return mount.Refuse(status.NotFound, fmt.Sprintf("it holds no store, and store %s of this host is missing", id.Short()),
				"connect or mount that store's disk, and the host opens it without a restart; if this disk is new, run "+mount.FormatCommand(h.cfg.Name, d.cfg.Path, false))
		}
	}
	return nil
}

// admit refuses a store of another cluster, and one that a running host has.
func (h *Host) admit(c *clusterView, d *hostDisk) error {
	l, v := d.found.Label, h.disks.inventory // viewCluster has verified that the inventory belongs to this cluster
	st := c.stores[l.ID]
	switch {
	case d.duplicate != nil:
		return d.duplicate
	case st != nil && st.Store.Host != h.cfg.Name:
		return h.takeOver(c, d, st)
	case st != nil, l.ClusterUUID == "" && v.Created(l.ID):
		return nil
	case l.ClusterUUID == "":
		return mount.Foreign(h.cfg.Name, d.cfg.Path, fmt.Sprintf("store %s has no cluster id and the metadata does not know it, so it may belong to another cluster named %s", l.ID.Short(), l.Cluster))
	case l.ClusterUUID == v.ClusterUUID, l.ClusterUUID == v.FormerUUID:
		return nil
	}
	return mount.Foreign(h.cfg.Name, d.cfg.Path, fmt.Sprintf("store %s belongs to another cluster named %s, with id %s", l.ID.Short(), l.Cluster, l.ClusterUUID))
}

// takeOver admits a store that was on another host, unless that host still serves it. In that case
// the disk is a copy and stays refused, so that it cannot replace the original when that host next
// reboots.
func (h *Host) takeOver(c *clusterView, d *hostDisk, st *pb.StoreState) error {
	other, id := c.hosts[st.Store.Host], d.found.Label.ID.Short()
	marker := h.cloneMarker(id)
	if marked, err := marker.exists(); err != nil {
		return err
	} else if marked {
		return h.copyRefusal(d, other.Host.Name, marker)
	}
	if other.LastSeenMs >= 0 && (st.Usage == nil || st.Usage.GetCondition() == pb.StoreUsage_FAILED) {
		return nil // its last heartbeat did not list this store
	}
	if d.claimed.IsZero() {
		d.claimed = time.Now()
	}
	switch livenessOf(other, c.asked.Sub(d.claimed)) {
	case gone:
		return nil
	case undecided:
		return mount.Refuse(status.Unavailable, fmt.Sprintf("store %s was in use on host %s a moment ago", id, other.Host.Name), "it moves here in a few seconds unless that host is still running")
	}
	d.duplicate = errors.Join(h.copyRefusal(d, other.Host.Name, marker), marker.create())
	return d.duplicate
}

// copyRefusal explains a store that is on two hosts. If this host has served it, its disk may
// be the original, and the other one a clone that started while this host was down.
func (h *Host) copyRefusal(d *hostDisk, other string, marker cloneMarker) error {
	id := d.found.Label.ID
	why := fmt.Sprintf("store %s was in use on host %s at the same time, so ", id.Short(), other)
	erase, move := "run "+mount.FormatCommand(h.cfg.Name, d.cfg.Path, true), fmt.Sprintf("stop %s, delete %s and restart this host", other, marker)
	if h.disks.inventory.Get(d.cfg.Path).Store == id.String() {
		return mount.Refuse(status.Conflict, why+"one disk is a copy, and this host had the store first",
			"this disk may hold data that the other lacks: to use it, "+move+"; if the store was moved on purpose, "+erase)
	}
	return mount.Refuse(status.Conflict, why+"this disk is a copy", "to destroy the copy and create a new store, "+erase+"; to move the store here, "+move)
}

// claimName refuses the name of a host that is running at other addresses. Two hosts cannot share
// the same addresses, so an ordinary restart does not wait.
func (h *Host) claimName(ctx context.Context, c *clusterView) (_ *clusterView, err error) {
	marker := h.cloneMarker("host")
	marked, err := marker.exists()
	if err != nil {
		return nil, err
	}
	for began := time.Now(); ; {
		old := c.hosts[h.cfg.Name]
		if old == nil || old.Host.DataAddr == h.cfg.Data && old.Host.ControlAddr == h.cfg.Control {
			return c, marker.remove()
		}
		refusal := status.Errorf(status.Conflict, "host %s was already running at %s when this machine started under its name: give this machine its own name, dir and join_token (`cairn host token`); to move %[1]s here, stop it there and delete %[3]s", h.cfg.Name, old.Host.ControlAddr, marker)
		if marked {
			return nil, refusal
		}
		if h.cfg.TakeMove(old.Host.ControlAddr) {
			return c, nil
		}
		switch livenessOf(old, c.asked.Sub(began)) {
		case gone:
			return c, nil
		case alive:
			return nil, errors.Join(refusal, marker.create())
		}
		if err := linux.Sleep(ctx, livenessPoll); err != nil {
			return nil, err
		}
		if c, err = h.viewCluster(ctx); err != nil {
			return nil, err
		}
	}
}

// liveness is what the heartbeats show about a host whose name or store is being claimed.
type liveness int

const (
	undecided liveness = iota
	alive
	gone
)

const (
	livenessPoll = 250 * time.Millisecond
	goneAfter    = 6 * time.Second // three heartbeats, for a host that has not announced its stop
	lateBeat     = time.Second     // the last heartbeat of a dead process may arrive this late
)

// livenessOf judges a host that has been watched for some time. A recent heartbeat proves nothing,
// because the process may have exited since; only a heartbeat that arrived during the watch does.
func livenessOf(hs *pb.HostState, watched time.Duration) liveness {
	silent := time.Duration(hs.LastSeenMs) * time.Millisecond
	switch {
	case hs.LastSeenMs < 0: // this leader has never received its heartbeat
		if !hs.Up && (hs.ToldUnixNs > 0 || watched >= goneAfter) {
			return gone
		}
	case silent >= goneAfter, !hs.Up && hs.Stopped:
		return gone
	case silent+lateBeat < watched:
		return alive
	}
	return undecided
}
