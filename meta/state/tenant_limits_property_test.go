// This file sends random sequences of commands for a tenant, and compares its limits with a recount of
// the stored objects.

package state

import (
	"fmt"
	"math"
	"slices"
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"
	"pgregory.net/rapid"

	"github.com/cairnstore/cairn/meta/access"
	"github.com/cairnstore/cairn/netplane/keyring"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/runset"
)

// The limits of tenant acme, which a few commands reach.
const (
	mib            = uint64(1) << 20
	limitLogical   = 12 * mib
	limitPhysical  = 9 * mib
	limitVolumes   = 6
	limitSnapshots = 3
	limitVMs       = 2
	limitCPUs      = 3
	limitMemory    = 256 * mib
	limitIOPS      = 500
	ownIOPS        = 100 // of volume acme.a, and therefore of its clones
)

// limitsModel has a tenant acme with all limits, and volumes of others that it can be given.
type limitsModel struct {
	*cluster
	now      int64
	limited  map[uint64]bool   // the volumes that must have ownIOPS
	gifts    map[uint64]string // the volumes that the tenant can be given, and the keys that they keep until a rekey
	accepted map[string]int    // by command, over all sequences
}

func newLimitsCluster(t *testing.T) *cluster {
	c := newCluster(t)
	c.raise(Format)
	for _, h := range Hosts(c.kv) {
		cmd := hasKeys(h.Name, "default", "acme", "globex")
		h := cmd.GetRegisterHost().Host
		h.Cpus, h.MemoryBytes, h.Features = 64, 64<<30, []string{FeatureTasks}
		c.ok(cmd)
	}
	c.ok(commandOf(&pb.SetTenant{Tenant: "globex", WrappedBy: new("globex")}))
	c.ok(commandOf(&pb.SetTenant{Tenant: "acme", WrappedBy: new("acme"), LogicalQuotaBytes: limitLogical, PhysicalQuotaBytes: limitPhysical,
		CpuQuota: new(uint32(limitCPUs)), MemoryQuotaBytes: new(limitMemory), VolumeQuota: new(uint64(limitVolumes)),
		SnapshotQuota: new(uint64(limitSnapshots)), VmQuota: new(uint64(limitVMs)), IopsMax: new(uint64(limitIOPS))}))
	c.ok(commandOf(&pb.CreateVolume{Name: "acme.a", SizeBytes: 2 * mib, ChunkBytes: mib, Replicas: 2, Tenant: "acme", Qos: &pb.Qos{IopsMax: ownIOPS}}))
	for _, key := range []string{"", "acme", "globex"} {
		name := "gift" + key
		c.ok(commandOf(&pb.CreateVolume{Name: name, SizeBytes: 4 * mib, ChunkBytes: mib, Replicas: 3, WrappedBy: key}))
		v := c.ok(attach(name, "host-1", false)).Volume
		c.ok(allocate(v, v.Epoch, 0))
		c.snap(name, "s")
		c.ok(detachOf(c.volume(name)))
	}
	return c
}

var commandOps = (&pb.Command{}).ProtoReflect().Descriptor().Oneofs().ByName("op").Fields()

// commandOf returns the command with an operation.
func commandOf(op protoreflect.ProtoMessage) *pb.Command {
	cmd := &pb.Command{}
	for i := range commandOps.Len() {
		if f := commandOps.Get(i); f.Message() == op.ProtoReflect().Descriptor() {
			cmd.ProtoReflect().Set(f, protoreflect.ValueOfMessage(op.ProtoReflect()))
		}
	}
	return cmd
}

// send applies a command of an administrator or a host.
func (m *limitsModel) send(op protoreflect.ProtoMessage) *pb.Result {
	return m.do(at(commandOf(op), m.now))
}

// asTenant treats a command as the leader treats that of a tenant's user.
func (m *limitsModel) asTenant(op protoreflect.ProtoMessage) {
	cmd := byTenant(at(commandOf(op), m.now))
	if Narrow(m.kv, "acme", cmd) == nil && m.do(cmd).Status == 0 {
		m.accepted[string(op.ProtoReflect().Descriptor().Name())]++
	}
}

func pick[T any](t *rapid.T, among ...T) T {
	if len(among) == 0 {
		t.Skip() // rapid draws another step
	}
	return rapid.SampledFrom(among).Draw(t, "pick")
}

func drawName(t *rapid.T) string { return fmt.Sprintf("acme.%d", rapid.IntRange(0, 9).Draw(t, "name")) }
func drawKey(t *rapid.T) string  { return pick(t, "", "", "default", "acme", "globex") }

func (m *limitsModel) anyVolume(t *rapid.T) *pb.Volume {
	return pick(t, slices.DeleteFunc(Volumes(m.kv), func(v *pb.Volume) bool { return v.Tenant != "acme" })...)
}

func (m *limitsModel) anyVM(t *rapid.T) *pb.VM { return pick(t, VMs(m.kv)...) }

func (m *limitsModel) anySnapshot(t *rapid.T) (volume, name string) {
	var all [][2]string
	for _, v := range Volumes(m.kv) {
		for _, l := range v.Layers {
			if v.Tenant == "acme" && l.State == pb.LayerState_LAYER_STATE_SNAPSHOT {
				all = append(all, [2]string{v.Name, l.Name})
			}
		}
	}
	s := pick(t, all...)
	return s[0], s[1]
}

func (m *limitsModel) anyVMSnapshot(t *rapid.T) (vm, name string) {
	of := m.anyVM(t)
	return of.Name, pick(t, VMSnapshots(m.kv, of)...).Name
}

func drawVolume(t *rapid.T) *pb.CreateVolume {
	return &pb.CreateVolume{Name: drawName(t), SizeBytes: pick(t, 4096, mib, 4*mib), ChunkBytes: mib, Replicas: pick[uint32](t, 1, 3), WrappedBy: drawKey(t)}
}

func (m *limitsModel) drawClone(t *rapid.T) *pb.CloneVolume {
	volume, snap := m.anySnapshot(t)
	return &pb.CloneVolume{Volume: volume, Snapshot: snap, Name: drawName(t), WrappedBy: drawKey(t)}
}

func drawVM(t *rapid.T, disk string) *pb.VM {
	return &pb.VM{Name: drawName(t), Volume: disk, Desired: "stopped", Cpus: pick[uint32](t, 1, 2), MemoryBytes: pick(t, 64*mib, 192*mib)}
}

// attached runs f while a host has a volume.
func (m *limitsModel) attached(name string, f func(v *pb.Volume)) {
	if v := m.send(attach(name, "host-1", false).GetAttach()).Volume; v != nil {
		f(v)
		m.send(detachOf(v).GetDetach())
	}
}

// cut prepares a snapshot, and leaves the volume attached.
func (m *limitsModel) cut(t *rapid.T, name string) *pb.NameSnapshots {
	v := m.ok(at(attach(name, "host-1", true), m.now)).Volume
	m.send(prepare(v, v.Top).GetPrepareSnapshot())
	return &pb.NameSnapshots{Name: pick(t, "r", "s", "t", "u"), Owner: pick(t, "", "", OwnerClone, OwnerBackup), Cuts: []*pb.Cut{{VolumeId: v.Id, Layer: v.Top,
		SizeBytes: pick(t, v.SizeBytes, v.SizeBytes, v.SizeBytes, 8*mib, math.MaxUint64-4095)}}}
}

type drawOp func(t *rapid.T) protoreflect.ProtoMessage

// volumeCommands draws the commands of tenant users for volumes and snapshots, by message name.
func (m *limitsModel) volumeCommands() map[string]drawOp {
	type op = protoreflect.ProtoMessage
	return map[string]drawOp{
		"CreateVolume": func(t *rapid.T) op { return drawVolume(t) },
		"CreateVolumes": func(t *rapid.T) op {
			return &pb.CreateVolumes{Like: drawVolume(t), Names: []string{drawName(t), drawName(t), drawName(t)}}
		},
		"CloneVolume":  func(t *rapid.T) op { return m.drawClone(t) },
		"RenameVolume": func(t *rapid.T) op { return &pb.RenameVolume{Volume: m.anyVolume(t).Name, Name: drawName(t)} },
		"ResizeVolume": func(t *rapid.T) op {
			return &pb.ResizeVolume{Volume: m.anyVolume(t).Name, SizeBytes: pick(t, 2*mib, 4*mib, 8*mib)}
		},
		"DeleteVolume": func(t *rapid.T) op {
			return &pb.DeleteVolume{Volume: m.anyVolume(t).Name, Discard: pick(t, false, true)}
		},
		"UndeleteVolume": func(t *rapid.T) op {
			return &pb.UndeleteVolume{Volume: idName(pick(t, DeletedVolumes(m.kv)...).Id), Name: drawName(t)}
		},
		"UndoShrink": func(t *rapid.T) op { return &pb.UndoShrink{Volume: m.anyVolume(t).Name, Forget: pick(t, false, true)} },
		"SetReplicas": func(t *rapid.T) op {
			return &pb.SetReplicas{Volume: m.anyVolume(t).Name, Replicas: pick[uint32](t, 1, 2, 3)}
		},
		"ForceDetach": func(t *rapid.T) op { return forceDetachOf(m.anyVolume(t)).GetForceDetach() },
		"UpdateVolume": func(t *rapid.T) op {
			return &pb.UpdateVolume{Volume: m.anyVolume(t).Name, WrappedBy: drawKey(t), Qos: pick(t, nil, nil, &pb.Qos{}), Tenant: pick(t, nil, nil, new("")),
				SetTags: pick(t, nil, map[string]string{AuxiliaryTag: drawName(t)})}
		},
		"NameSnapshots": func(t *rapid.T) op { return m.cut(t, m.anyVolume(t).Name) },
		"UpdateSnapshot": func(t *rapid.T) op {
			volume, name := m.anySnapshot(t)
			return &pb.UpdateSnapshot{Volume: volume, Name: name, Owner: new(pick(t, "", OwnerClone, OwnerPolicy))}
		},
		"DeleteSnapshot": func(t *rapid.T) op { return deleteSnap(m.anySnapshot(t)).GetDeleteSnapshot() },
		"RollbackVolume": func(t *rapid.T) op { return rollback(m.anySnapshot(t)).GetRollbackVolume() },
	}
}

// otherCommands is volumeCommands for VMs, tasks, policies and credentials.
func (m *limitsModel) otherCommands() map[string]drawOp {
	type op = protoreflect.ProtoMessage
	return map[string]drawOp{
		"PutVM": func(t *rapid.T) op {
			vm := drawVM(t, m.anyVolume(t).Name)
			if pick(t, true, false) {
				return &pb.PutVM{Vm: vm, Create: true}
			}
			old := m.anyVM(t)
			old.Cpus, old.MemoryBytes = vm.Cpus, vm.MemoryBytes
			return &pb.PutVM{Vm: old}
		},
		"AssembleVM": func(t *rapid.T) op {
			if pick(t, true, false) {
				c := m.drawClone(t)
				return &pb.AssembleVM{Clones: []*pb.CloneVolume{c}, Put: &pb.PutVM{Vm: drawVM(t, c.Name), Create: true}}
			}
			c := drawVolume(t)
			return &pb.AssembleVM{Creates: []*pb.CreateVolume{c}, Put: &pb.PutVM{Vm: drawVM(t, c.Name), Create: true}}
		},
		"BindVM": func(t *rapid.T) op {
			vm := m.anyVM(t)
			return &pb.BindVM{Vm: vm.Name, Revision: vm.Revision, Host: "host-1", Desired: pick(t, "running", "paused", "stopped")}
		},
		"DeleteVM": func(t *rapid.T) op { return &pb.DeleteVM{Name: m.anyVM(t).Name, Discard: pick(t, false, true)} },
		"UndeleteVM": func(t *rapid.T) op {
			return &pb.UndeleteVM{Vm: idName(pick(t, DeletedVMs(m.kv)...).Vm.Id), Name: drawName(t)}
		},
		"SnapshotVM": func(t *rapid.T) op {
			vm := m.anyVM(t)
			return &pb.SnapshotVM{Vm: vm.Name, Revision: vm.Revision, Snapshots: m.cut(t, vm.Volume)}
		},
		"DeleteVMSnapshot": func(t *rapid.T) op {
			vm, name := m.anyVMSnapshot(t)
			return &pb.DeleteVMSnapshot{Vm: vm, Name: name}
		},
		"RollbackVM": func(t *rapid.T) op {
			vm, name := m.anyVMSnapshot(t)
			return &pb.RollbackVM{Vm: vm, Snapshot: name}
		},
		"CreateTask": func(t *rapid.T) op {
			return &pb.CreateTask{Task: &pb.Task{Kind: "restore", Summary: "restore", Tenant: "acme", Scope: &pb.TaskScope{Creates: true, Keys: pick(t, nil, []string{drawKey(t)})}}}
		},
		"CancelTask": func(t *rapid.T) op { return &pb.CancelTask{Id: pick[uint64](t, 1, 2, 3)} },
		"PutPolicy": func(*rapid.T) op {
			return &pb.PutPolicy{Policy: &pb.ProtectionPolicy{Name: "acme.p", Selector: &pb.PolicySelector{All: true},
				EverySeconds: 3600, Keep: map[string]uint32{"hourly": 2}}}
		},
		"RevokeKey":    func(*rapid.T) op { return &pb.RevokeKey{} },
		"DeletePolicy": func(*rapid.T) op { return &pb.DeletePolicy{Name: "acme.p"} },
		"RequestRun":   func(*rapid.T) op { return &pb.RequestRun{Policy: "acme.p"} },
		"LockObject":   func(*rapid.T) op { return &pb.LockObject{Kind: "volume", Name: "acme.a", Attempt: []byte("a")} },
		"RecordRequest": func(*rapid.T) op {
			return &pb.RecordRequest{Key: make([]byte, requestHash), Fingerprint: make([]byte, requestHash), Attempt: []byte("a")}
		},
	}
}

// actions returns the tenant's commands, and what hosts, tasks and administrators do for it.
func (m *limitsModel) actions() map[string]func(*rapid.T) {
	actions := map[string]func(*rapid.T){
		"write": func(t *rapid.T) {
			name, index := m.anyVolume(t).Name, pick[uint32](t, 0, 1, 2)
			m.attached(name, func(v *pb.Volume) {
				op := allocate(v, v.Epoch, index).GetAllocate()
				op.Chunks[0].Stores = op.Chunks[0].Stores[:v.Replicas]
				m.send(op)
			})
		},
		"shrink": func(t *rapid.T) {
			m.attached(m.anyVolume(t).Name, func(v *pb.Volume) { m.send(shrink(v, mib, true, 600).GetShrinkVolume()) })
		},
		"rekey": func(t *rapid.T) {
			name, key := m.anyVolume(t).Name, drawKey(t)
			m.attached(name, func(v *pb.Volume) { m.send(beginRekey(v, key).GetBeginRekey()) })
		},
		"restore": func(t *rapid.T) {
			op, id := drawVolume(t), pick[uint64](t, 1, 2, 3)
			if task := TaskByID(m.kv, id); task != nil && task.State == taskQueued {
				op.Tenant = "acme"
				attempt := m.assignTask(id, "host-1")
				m.do(at(byTenant(sentBy(attempt, commandOf(op))), m.now))
				m.do(at(reportOf(attempt, &pb.UpdateTask{State: taskDone}), m.now))
			}
		},
		"transfer": func(t *rapid.T) { m.send(&pb.UpdateVolume{Volume: "gift" + drawKey(t), Tenant: new("acme")}) },
		"give clone": func(t *rapid.T) {
			m.send(&pb.CloneVolume{Volume: "gift" + drawKey(t), Snapshot: "s", Name: drawName(t), Tenant: new("acme"), WrappedBy: pick(t, "", "default")})
		},
		"wait": func(t *rapid.T) {
			m.now += pick[int64](t, 1, 25) * 3600e9
			m.tick(m.now)
		},
		"": m.check,
	}
	for _, commands := range []map[string]drawOp{m.volumeCommands(), m.otherCommands()} {
		for name, draw := range commands {
			actions[name] = func(t *rapid.T) {
				m.asTenant(draw(t))
				for _, v := range Volumes(m.kv) {
					if v.HolderSession != "" && pick(t, true, true, true, false) {
						m.send(detachOf(v).GetDetach())
					}
				}
			}
		}
	}
	return actions
}

// check recounts what the tenant has from the volumes, chunks and VMs themselves.
func (m *limitsModel) check(t *rapid.T) {
	var logical, physical, volumes, snapshots, cpus, memory uint64
	EachVolume(m.kv, func(v *pb.Volume) {
		if v.Tenant != "acme" {
			return
		}
		volumes, logical = volumes+1, logical+min(v.SizeBytes, limitLogical+1)
		physical += (uint64(len(Chunks(m.kv, v.Id))) - runset.Count(v.EmptyRuns)) * v.ChunkBytes * uint64(v.Replicas)
		for _, l := range v.Layers {
			if l.State == pb.LayerState_LAYER_STATE_SNAPSHOT && l.Owner != OwnerRollback {
				snapshots++
			}
		}
		came, given := m.gifts[v.Id]
		if !given && v.WrappedBy == "" || slices.ContainsFunc(ownKeys(v), func(k string) bool { return k != "acme" && k != came }) {
			t.Fatalf("volume %s has key %q and %v", v.Name, v.WrappedBy, v.OtherKeys)
		}
		most := uint64(limitIOPS)
		if m.limited[v.Id] = m.limited[v.Id] || m.limited[v.Origin.GetVolumeId()]; m.limited[v.Id] {
			most = ownIOPS
		}
		if iops := Leaving(m.kv, v).Qos.GetIopsMax(); iops != most {
			t.Fatalf("a gateway limits volume %s to %d IOPS, not %d", v.Name, iops, most)
		}
	})
	for _, vm := range VMs(m.kv) {
		if c, b := Counted(vm); vm.Desired != "stopped" {
			cpus, memory = cpus+uint64(c), memory+b
		}
	}
	has := []uint64{logical, physical, volumes, snapshots, uint64(len(VMs(m.kv)) + len(DeletedVMs(m.kv))), cpus, memory}
	for i, limit := range []uint64{limitLogical, limitPhysical, limitVolumes, limitSnapshots, limitVMs, limitCPUs, limitMemory} {
		if has[i] > limit {
			t.Fatalf("of logical and physical bytes, volumes, snapshots, VMs, vCPUs and memory the tenant has %v; the limit of figure %d is %d", has, i, limit)
		}
	}
	shown := []*pb.Tenant{tenantNamed(m.kv, "acme")}
	CountVMs(m.kv, shown)
	if x := shown[0]; !slices.Equal(has[:5], []uint64{x.LogicalBytes, x.PhysicalBytes, x.Volumes, x.Snapshots, x.Vms}) {
		t.Fatalf("the tenant has %v, and is listed as %v", has[:5], x)
	}
}

func TestTenantLimitsHoldAfterAnyCommands(t *testing.T) {
	start, accepted := newLimitsCluster(t), map[string]int{}
	gifts := map[uint64]string{}
	for _, v := range Volumes(start.kv)[1:] {
		gifts[v.Id] = v.WrappedBy
	}
	rapid.Check(t, func(rt *rapid.T) {
		m := &limitsModel{&cluster{t, start.kv.Clone(), start.seq}, 1, map[uint64]bool{start.volume("acme.a").Id: true}, gifts, accepted}
		for range 3 {
			rt.Repeat(m.actions())
		}
	})
	t.Log("accepted commands:", accepted)
}

func TestTenantLimitsTestDrawsEveryCommand(t *testing.T) {
	actions := (&limitsModel{}).actions()
	for i := range commandOps.Len() {
		cmd, f := &pb.Command{}, commandOps.Get(i)
		cmd.ProtoReflect().Mutable(f)
		if op := cmd.GetCreateTask(); op != nil {
			op.Task = &pb.Task{Kind: "restore", Scope: &pb.TaskScope{}}
		}
		may := access.Check(keyring.Peer{Name: "tenant/acme/bob"}, pb.Meta_Do_FullMethodName, cmd) == nil
		if name := string(f.Message().Name()); may != (actions[name] != nil) && name != "OpenSession" {
			t.Errorf("tenant users may send %s: %v; TestTenantLimitsHoldAfterAnyCommands draws it: %v", name, may, !may)
		}
	}
}
