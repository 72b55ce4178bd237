// This file restricts the role Attach to the attachments of its own external clients.

package access

import (
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// OwnedClient returns an external client's id with the mark of its owner, a name in the key list.
func OwnedClient(client, owner string) string {
	if owner == "" {
		return client
	}
	return client + "/" + strings.TrimPrefix(owner, "user/")
}

// ownsClient reports whether an external client's id is the caller's. An id from an earlier release
// names no owner and lasts until its machine reboots. It counts as everybody's, so that a client
// whose role is reduced can still fail over.
func ownsClient(p keyring.Peer, client string) bool {
	id, _, owned := strings.Cut(client, "/")
	return client != "" && (!owned || client == OwnedClient(id, p.Name))
}

// checkAttachOnly refuses the values of allowed calls that go beyond the role Attach.
func checkAttachOnly(p keyring.Peer, req any) error {
	switch r := req.(type) {
	case *pb.AttachVolumeRequest:
		if r.Takeover || r.Force || r.Armed || r.Client == "" && !ids.IsSnapshot(r.Volume) {
			return status.Errorf(status.Permission, "%s may attach volumes only as an external client: use `cairn device attach`", p.Name)
		}
		if r.Client != "" && !ownsClient(p, r.Client) {
			return status.Errorf(status.Permission, "%s may not act as the client %s, which belongs to another user: detach this machine's volumes and restart its device service", p.Name, r.Client)
		}
	case *pb.QueryRequest:
		if r.WithOrigins || r.WithChunks || r.WithRuns {
			return status.Errorf(status.Permission, "%s may not read the layout of volumes: ask an administrator for a role that allows it", p.Name)
		}
	}
	return nil
}

// MayDetach refuses a caller with the role Attach a volume that is not attached for its own client.
func MayDetach(p keyring.Peer, v *pb.Volume) error {
	if RoleOf(p) != Attach || ownsClient(p, v.GetClient()) {
		return nil
	}
	return status.Errorf(status.Permission, "%s may detach only volumes that it has attached itself: ask an operator to run `cairn volume detach %s`", p.Name, v.GetName())
}

// HideHosts reduces hosts to what a caller with the role Attach needs to choose a gateway.
func HideHosts(p keyring.Peer, rep *pb.QueryReply) {
	if RoleOf(p) != Attach {
		return
	}
	rep.PoolMark, rep.LateMs, rep.Witnesses, rep.KeyFingerprints = nil, 0, nil, nil
	for i, h := range rep.Hosts {
		rep.Hosts[i] = &pb.HostState{Up: h.Up, LastSeenMs: h.LastSeenMs,
			Host: &pb.Host{Name: h.Host.Name, ControlAddr: h.Host.ControlAddr, Drained: h.Host.Drained, AwayUntilUnixNs: h.Host.AwayUntilUnixNs}}
		if zone := h.Host.Labels["zone"]; zone != "" {
			rep.Hosts[i].Host.Labels = map[string]string{"zone": zone}
		}
	}
}

// SeesUsers reports whether a caller may see the credentials of all users.
func SeesUsers(p keyring.Peer) bool { return RoleOf(p)&all != 0 }

// ListOf returns the key list as a caller may see it.
func ListOf(p keyring.Peer, t *pb.Trust) *pb.Trust {
	if RoleOf(p)&(Attach|Metrics) == 0 || t == nil {
		return ListFor(TenantOf(p), t)
	}
	t = proto.CloneOf(t)
	t.LocalRoles = nil
	t.Keys = slices.DeleteFunc(t.Keys, func(id *pb.Identity) bool { return id.Name != p.Name && keyring.Peer{Name: id.Name}.IsUser() })
	return t
}
