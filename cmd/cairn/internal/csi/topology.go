// This file identifies nodes, and decides on which of them a volume can be used.

package csi

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	gstatus "google.golang.org/grpc/status"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/device"
	"github.com/cairnstore/cairn/internal/lazy"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/retry"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// maxVolumes is the limit per node: the number of devices that the kernel's NBD client provides
// automatically.
const maxVolumes = 128

// nodeIDSuffix returns the suffix of the IDs of the nodes that can reach a cluster.
func nodeIDSuffix(cluster string) string { return "@" + cluster[:min(maxTopology, len(cluster))] }

// maxTopology is the maximum length of a Kubernetes label value.
const maxTopology = 63

// NodeGetInfo implements csi.NodeServer. It waits for the device service and the cluster, because the
// pods of a node start in any order, and kubelet delays a driver whose registration has failed.
func (d *driver) NodeGetInfo(ctx context.Context, _ *csi.NodeGetInfoRequest) (*csi.NodeGetInfoResponse, error) {
	var why error
	for {
		segments, err := d.segments(ctx, serviceAccountDir)
		if err == nil {
			return &csi.NodeGetInfoResponse{NodeId: d.cfg.Node + nodeIDSuffix(segments[topologyKey]), MaxVolumesPerNode: maxVolumes,
				AccessibleTopology: &csi.Topology{Segments: segments}}, nil
		}
		if why == nil || ctx.Err() == nil && err.Error() != why.Error() {
			d.cfg.Log.Info("cannot register this node yet", "why", err)
			why = err
		}
		if linux.Sleep(ctx, registerEvery) != nil {
			return nil, why
		}
	}
}

// registerEvery is the retry interval of NodeGetInfo.
const registerEvery = 500 * time.Millisecond

// segments returns this node's topology.
func (d *driver) segments(ctx context.Context, account string) (map[string]string, error) {
	node, err := kubernetesAPI(account).node(ctx, d.cfg.Node)
	labels := node.Metadata.Labels
	if errors.Is(err, errNoAccess) {
		d.cfg.Log.Warn("the topology has no host and no zone", "why", err)
	} else if err != nil {
		return nil, err
	}
	d.faults.Remember(retry.Work{Kind: noteTopology}, err)
	segments := map[string]string{}
	err = d.withDeviceService(ctx, func(c *device.Client) error {
		rep, err := c.ListDevices(ctx, &pb.ListDevicesRequest{})
		if err := device.Answer(rep, err); err != nil {
			return err
		}
		if segments[topologyKey] = rep.Cluster; rep.Cluster == "" {
			return status.Errorf(status.Unavailable, "no metadata node is reachable from this machine")
		}
		if labels == nil {
			return nil
		}
		at, err := c.Locate(ctx, &pb.LocateRequest{Zone: labels[kubernetesZone]})
		segments[hostKey], segments[zoneKey] = labelValue(labels[hostKey], at.GetHost()), labelValue(labels[zoneKey], at.GetZone())
		return device.Answer(at, err)
	})
	return segments, err
}

var validLabel = lazy.Regexp(`^[A-Za-z0-9]([-_.A-Za-z0-9]{0,61}[A-Za-z0-9])?$`)

// labelValue returns the value to report for a topology key. A label that the node already has must
// keep its value, or kubelet refuses to register the driver.
func labelValue(current, actual string) string {
	if !validLabel().MatchString(actual) {
		actual = "none"
	}
	return cmp.Or(current, actual)
}

// cluster returns the cluster's ID, which is part of the ID of every node that can reach it.
func (d *driver) cluster(ctx context.Context) (string, error) {
	d.mu.Lock()
	id := d.id
	d.mu.Unlock()
	if id != "" {
		return id, nil
	}
	for id == "" {
		for _, n := range d.s.Meta.Nodes(ctx) { // the nodes that reply within a second
			id = cmp.Or(id, n.Cluster)
		}
		if id == "" && d.s.Meta.ForTenant() { // the nodes do not tell a tenant
			return "", status.Errorf(status.Permission, "a tenant's login cannot manage Kubernetes volumes: use one with the role operator")
		}
		if linux.Sleep(ctx, 10*time.Millisecond) != nil {
			return "", status.Errorf(status.Unavailable, "no metadata node is reachable")
		}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.id = id
	return id, nil
}

// The topology keys, which kubelet copies into the node's labels. Host and zone only let users steer
// pods: the device service chooses gateways without them, and they never restrict a volume.
const (
	topologyKey = "topology." + Name + "/cluster" // the cluster that the node can reach
	hostKey     = "topology." + Name + "/host"    // the host that runs on the node
	zoneKey     = "topology." + Name + "/zone"

	kubernetesZone = "topology.kubernetes.io/zone"
)

// accessible returns the topology in which volumes can be used: every node that can reach the
// cluster.
func (d *driver) accessible(ctx context.Context, want *csi.TopologyRequirement) ([]*csi.Topology, error) {
	id, err := d.cluster(ctx)
	if err != nil || len(want.GetRequisite()) == 0 && len(want.GetPreferred()) == 0 {
		return nil, err
	}
	for _, t := range append(slices.Clone(want.GetRequisite()), want.GetPreferred()...) {
		if at, named := t.GetSegments()[topologyKey]; at == id || !named { // a class's allowedTopologies may name only hosts or zones
			return []*csi.Topology{{Segments: map[string]string{topologyKey: id}}}, nil
		}
	}
	return nil, gstatus.Errorf(codes.ResourceExhausted, "none of the requested nodes can reach cluster %s", id)
}
