// This file identifies nodes, and decides on which of them a volume can be used.

package csi

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	gstatus "google.golang.org/grpc/status"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/device"
	"github.com/cairnstore/cairn/proto/linux"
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

// NodeGetInfo implements csi.NodeServer.
func (d *driver) NodeGetInfo(ctx context.Context, _ *csi.NodeGetInfoRequest) (*csi.NodeGetInfoResponse, error) {
	var cluster string
	err := d.withDeviceService(ctx, func(c *device.Client) error {
		for {
			rep, err := c.ListDevices(ctx, &pb.ListDevicesRequest{})
			if cluster = rep.GetCluster(); cluster != "" || err != nil {
				return device.Answer(rep, err)
			}
			if linux.Sleep(ctx, 10*time.Millisecond) != nil {
				return status.Errorf(status.Unavailable, "no metadata node is reachable from this machine")
			}
		}
	})
	if err != nil {
		return nil, err
	}
	return &csi.NodeGetInfoResponse{NodeId: d.cfg.Node + nodeIDSuffix(cluster), MaxVolumesPerNode: maxVolumes,
		AccessibleTopology: &csi.Topology{Segments: map[string]string{topologyKey: cluster}}}, nil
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
		if linux.Sleep(ctx, 10*time.Millisecond) != nil {
			return "", status.Errorf(status.Unavailable, "no metadata node is reachable")
		}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.id = id
	return id, nil
}

// topologyKey is the node label whose value is the ID of the cluster that the node can reach.
const topologyKey = "topology." + Name + "/cluster"

// accessible returns the topology in which volumes can be used: every node that can reach the
// cluster.
func (d *driver) accessible(ctx context.Context, want *csi.TopologyRequirement) ([]*csi.Topology, error) {
	id, err := d.cluster(ctx)
	if err != nil || len(want.GetRequisite()) == 0 && len(want.GetPreferred()) == 0 {
		return nil, err
	}
	for _, t := range append(slices.Clone(want.GetRequisite()), want.GetPreferred()...) {
		if t.GetSegments()[topologyKey] == id {
			return []*csi.Topology{{Segments: map[string]string{topologyKey: id}}}, nil
		}
	}
	return nil, gstatus.Errorf(codes.ResourceExhausted, "none of the requested nodes can reach cluster %s", id)
}
