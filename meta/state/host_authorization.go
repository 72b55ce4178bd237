package state

import (
	"slices"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// This file authorizes the commands of hosts. A host may act only on volumes and VMs that were
// assigned to it. It can hand them over, but cannot claim others. Epochs and revisions are not
// secret, so they do not prove a caller's identity. The leader runs these checks before it appends
// a command to the log.

// Given reports whether a volume is assigned to a host: the host holds it, or has a VM that uses
// it.
func Given(kv KV, host string, v *pb.Volume) bool {
	return v.GetHolderHost() == host || AsWritten(v).GetHolderHost() == host || slices.ContainsFunc(VMsOn(kv, host), func(vm *pb.VM) bool {
		return slices.ContainsFunc(append([]string{vm.Volume}, vm.Disks...), func(disk string) bool { return disk != "" && VolumeByName(kv, disk).GetId() == v.GetId() })
	})
}

// HostMay refuses a host's command about a volume, VM or store that is not assigned to it. may
// extends Given with the assignments that only the leader knows.
func HostMay(kv KV, host string, cmd *pb.Command, may func(host string, v *pb.Volume) bool) error {
	if kv.Get(key(tReply, cmd.Session, "\x00", cmd.Seq)) != nil {
		return nil // a retry of a command that was already applied
	}
	c, op := rowOf(cmd)
	return c.checkHost(hostScope{kv, host, may}, op)
}

// epochOp is a command that the writer of an epoch issues.
type epochOp interface {
	GetVolumeId() uint64
	GetEpoch() uint32
}

type hostScope struct {
	kv   KV
	host string
	may  func(host string, v *pb.Volume) bool
}

func (h hostScope) attach(op *pb.Attach) error {
	if v := VolumeByName(h.kv, op.Volume); v != nil && !h.may(h.host, v) {
		return status.Errorf(status.Permission, "volume %s is not assigned to host %s: no attach was requested there, and no VM on that host uses it", v.Name, h.host)
	}
	return nil
}

func (h hostScope) changeMembers(op *pb.ChangeMembers) error {
	for _, c := range op.Changes {
		if err := h.holds(c); err != nil {
			return err
		}
	}
	return nil
}

func (h hostScope) markStores(op *pb.MarkStores) error {
	for _, m := range op.Marks {
		if err := h.store(m.Store); err != nil {
			return err
		}
	}
	return nil
}

func (h hostScope) markClients(op *pb.MarkClients) error {
	if op.Host != h.host {
		return status.Errorf(status.Permission, "host %s cannot speak for the clients of host %q", h.host, op.Host)
	}
	return nil
}

// holds refuses a command about a volume that another host holds. The error is Fenced, as for an
// epoch that has ended.
func (h hostScope) holds(op epochOp) error {
	if v := AsWritten(VolumeByID(h.kv, op.GetVolumeId())); v != nil && v.HolderHost != h.host {
		return status.Errorf(status.Fenced, "epoch %d of volume %s does not belong to host %s (now %d, held by host %q)", op.GetEpoch(), v.Name, h.host, v.Epoch, v.HolderHost)
	}
	return nil
}

func (h hostScope) store(id []byte) error {
	if s := StoreByID(h.kv, id); s != nil && s.Host != h.host {
		return status.Errorf(status.Permission, "store %x is on host %s, not on %s", id[:4], s.Host, h.host)
	}
	return nil
}

// handOver allows a holder to hand over its volumes together with their VM. The holder is
// responsible for checking that an authorized user requested it.
func (h hostScope) handOver(op *pb.HandOver) error {
	for _, o := range append([]*pb.HandOver{op}, op.Also...) {
		if err := h.holds(o); err != nil {
			return err
		}
	}
	if op.Bind != nil {
		return h.bind(op.Bind)
	}
	return nil
}

// bind allows a host to update the state of its own VMs, and to move one only to a target host that
// is already recorded.
func (h hostScope) bind(op *pb.BindVM) error {
	vm := VMByName(h.kv, op.Vm)
	next := vm.GetQueue().GetNextHost()
	own := bound(vm) && (vm.Host == h.host || InMotion(vm) && next == h.host)
	if vm != nil && (!own || op.Host != "" && op.Host != vm.Host && op.Host != next) {
		return status.Errorf(status.Permission, "VM %s cannot be bound by host %s to host %q: permission denied", vm.Name, h.host, op.Host)
	}
	return nil
}

// Reads returns the grants that a volume's writer needs on other volumes: the ancestor layers that
// a clone reads through.
func Reads(kv KV, v *pb.Volume) (out []*pb.Grant) {
	for _, o := range ancestors(kv, v) {
		out = append(out, &pb.Grant{VolumeId: o.VolumeId, Layer: o.Layer})
	}
	return out
}

// ReadsSnapshot is like Reads for a reader of the named snapshot, or of any snapshot if name is "".
// It returns nil if there is no such snapshot.
func ReadsSnapshot(kv KV, v *pb.Volume, name string) (out []*pb.Grant) {
	var top *pb.Layer
	for _, l := range v.Layers {
		if l.State == pb.LayerState_LAYER_STATE_SNAPSHOT && (name == "" || l.Name == name) && l.Id >= top.GetId() {
			top = l
		}
	}
	if top == nil {
		return nil
	}
	return append(Reads(kv, v), &pb.Grant{VolumeId: v.Id, Layer: top.Id})
}
