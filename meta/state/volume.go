// This file implements creating, renaming and growing volumes.

package state

import (
	"cmp"
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// validName reports whether s has 1 to 63 characters from a-z, 0-9, '.', '_' and '-', and begins
// with a letter or digit.
func validName(s string) bool {
	if len(s) == 0 || len(s) > maxNameBytes {
		return false
	}
	for i, c := range []byte(s) {
		plain := c >= 'a' && c <= 'z' || c >= '0' && c <= '9'
		if !plain && (i == 0 || c != '.' && c != '_' && c != '-') {
			return false
		}
	}
	return true
}

// stamp formats a time for messages. It uses UTC, because the replicated state has no time zone.
func stamp(ns int64) string { return time.Unix(0, ns).UTC().Format(time.DateTime + " UTC") }

// CheckName validates a name. what is the kind of object, for example "volume".
func CheckName(what, name string) error {
	if validName(name) {
		return nil
	}
	return badName(what, name)
}

func badName(what, name string) error {
	return status.Errorf(status.Invalid, "%q is not a valid %s name: use 1 to %d characters from a-z, 0-9, '.', '_' and '-', beginning with a letter or digit", name, what, maxNameBytes)
}

// NoVolume returns the error for an unknown volume.
func NoVolume(name string) error {
	return status.Errorf(status.NotFound, "there is no volume %q: `cairn volume ls` lists them, and --deleted lists those that can be undeleted", name)
}

// find returns a volume for a command that changes or uses it.
func (a *apply) find(name string) (*pb.Volume, error) {
	v, err := a.findAny(name)
	if err != nil {
		return nil, err
	}
	return v, a.checkNotOwned("volume", v.Name, v.Owner)
}

// findAny also returns a volume that belongs to a task.
func (a *apply) findAny(name string) (*pb.Volume, error) {
	v := VolumeByName(a.kv, name)
	switch {
	case v == nil:
	case v.DeletedUnixNs > 0:
		return nil, status.Errorf(status.NotFound, "volume %s (id:%d) was deleted: `cairn volume undelete id:%d` restores it", v.Name, v.Id, v.Id)
	default:
		return v, nil
	}
	return nil, NoVolume(name)
}

func checkSize(size uint64) error {
	if size == 0 || size%ids.BlockSize != 0 || size > MaxVolumeSize {
		return status.Errorf(status.Invalid, "invalid volume size of %d bytes: it must be a multiple of %d, above 0 and at most 1 PiB", size, ids.BlockSize)
	}
	return nil
}

func (a *apply) createVolume(op *pb.CreateVolume) (*pb.Result, error) {
	made, err := a.create(op, []string{op.Name})
	if err != nil {
		return nil, err
	}
	return &pb.Result{Volume: made[0]}, nil
}

func (a *apply) createVolumes(op *pb.CreateVolumes) (*pb.Result, error) {
	if n := len(op.Names); n == 0 || n > MaxNames || op.Like == nil {
		return nil, status.Errorf(status.Invalid, "one command creates 1 to %d volumes, not %d: split the request", MaxNames, n)
	}
	made, err := a.create(op.Like, op.Names)
	if err != nil {
		return nil, err
	}
	return &pb.Result{Volumes: made}, nil
}

// CheckReplicas checks the replica count of a new volume, for which 0 means the default.
func CheckReplicas(n uint32) error {
	if n > 5 {
		return status.Errorf(status.Invalid, "invalid replica count %d: use 1 to 5", n)
	}
	return nil
}

// create creates a volume for each name. It creates either all of them or none.
func (a *apply) create(op *pb.CreateVolume, names []string) ([]*pb.Volume, error) {
	n := uint64(len(names))
	if err := cmp.Or(checkNewNames(names), checkSize(op.SizeBytes)); err != nil {
		return nil, err
	}
	wrappedBy, err := a.keyForNew(op.Tenant, op.WrappedBy)
	if err != nil {
		return nil, err
	}
	v := &pb.Volume{SizeBytes: op.SizeBytes, ChunkBytes: op.ChunkBytes, Replicas: op.Replicas, Domain: op.Domain,
		Tenant: op.Tenant, Tags: op.Tags, Thick: op.Thick, Uncompressed: op.Uncompressed, Qos: op.Qos, WrappedBy: wrappedBy}
	v.Unfinished = op.Tags[PartOfTag] != "" && FormatOf(a.kv) >= 7
	if err := cmp.Or(a.checkCanEncrypt(v.WrappedBy), checkTags(op.Tags), checkQos(op.Qos)); err != nil {
		return nil, err
	}
	if op.Tenant != "" && !validName(op.Tenant) {
		return nil, badName("tenant", op.Tenant)
	}
	if err := a.checkVolumeNamesFree(op.Tenant, names); err != nil {
		return nil, err
	}
	if err := a.checkTenant(op.Tenant); err != nil { // still create the tenant, as earlier versions did, but log it
		a.event("volume %s created tenant %s, which has no quota although other tenants do", op.Name, op.Tenant)
	}
	v.ChunkBytes = cmp.Or(v.ChunkBytes, ids.DefaultChunkBytes)
	if v.ChunkBytes < 1<<20 || v.ChunkBytes > 1<<30 || v.ChunkBytes&(v.ChunkBytes-1) != 0 {
		return nil, status.Errorf(status.Invalid, "invalid chunk size of %d bytes: it must be a power of two from 1 MiB to 1 GiB", v.ChunkBytes)
	}
	switch v.Domain {
	case "":
		v.Domain = "host"
	case "host", "rack", "zone":
	default:
		return nil, status.Errorf(status.Invalid, "%q is not a failure domain: use host, rack or zone", v.Domain)
	}
	if err := CheckReplicas(v.Replicas); err != nil {
		return nil, err
	}
	p := a.pool(v.Domain, v.SizeBytes, cmp.Or(v.Replicas, defaultReplicas))
	if v.Replicas == 0 {
		v.Replicas = uint32(max(1, min(defaultReplicas, p.domains)))
		if want := a.defaultReplicasIn(p); v.Replicas < want && FormatOf(a.kv) >= 6 {
			v.ReplicasWanted = want
		}
	}
	if p.domains < int(v.Replicas) {
		return nil, p.tooFewDomains(v.Replicas, v.Domain)
	}
	if err := p.checkFits(v.SizeBytes, v.Replicas); err != nil && !(op.Oversize && !op.Thick) {
		return nil, err
	}
	for _, name := range names {
		if a.kv.Get(key(tName, name)) != nil {
			return nil, status.Errorf(status.Exists, "volume %s already exists: choose another name", name)
		}
	}
	if err := cmp.Or(a.legacyQuota(v.Tenant, n*v.SizeBytes, 0), a.checkThick(n*chargeOf(v).thick, 0)); err != nil {
		return nil, err
	}
	made := make([]*pb.Volume, 0, n)
	for _, name := range names {
		v := proto.CloneOf(v)
		v.Name, v.Id, v.CreatedUnixNs, v.Revision = name, next(a.kv, "volume"), a.now, 1
		put(a.kv, key(tVolume, v.Id), v)
		a.kv.Set(key(tName, v.Name), put64(v.Id))
		more := ""
		if v.ReplicasWanted > 0 {
			more = fmt.Sprintf(" (%d as soon as there is space)", v.ReplicasWanted)
		}
		a.event("volume %s created: %s, %s%s", v.Name, ids.FormatSize(v.SizeBytes), counted(v.Replicas, "replica"), more)
		made = append(made, v)
	}
	return made, nil
}

func checkNewNames(names []string) error {
	seen := make(map[string]bool, len(names))
	for _, name := range names {
		switch {
		case !validName(name):
			return badName("volume", name)
		case seen[name]:
			return status.Errorf(status.Invalid, "volume %s is listed twice", name)
		}
		seen[name] = true
	}
	return nil
}

func (a *apply) renameVolume(op *pb.RenameVolume) (*pb.Result, error) {
	v, err := a.find(op.Volume)
	if err != nil {
		return nil, err
	}
	if !validName(op.Name) {
		return nil, badName("volume", op.Name)
	}
	if op.Name != v.Name && a.kv.Get(key(tName, op.Name)) != nil {
		return nil, status.Errorf(status.Exists, "volume %s already exists: choose another name", op.Name)
	}
	if err := a.checkNameFree("volume", op.Name, op.Name == v.Name); err != nil {
		return nil, err
	}
	old := v.Name
	if old != op.Name && FormatOf(a.kv) >= 3 { // clients know a volume by its name, and would not find it when they reconnect
		if err := a.checkNotInUse(v); err != nil {
			return nil, err
		}
	}
	for _, vm := range VMs(a.kv) {
		if vm.Volume == old && old != op.Name {
			return nil, status.Errorf(status.Held, "volume %s is a disk of VM %s: remove the VM first", old, vm.Name)
		}
	}
	a.kv.Delete(key(tName, old))
	v.Name, v.Unfinished = op.Name, false
	a.settleName(v)
	a.kv.Set(key(tName, v.Name), put64(v.Id))
	put(a.kv, key(tVolume, v.Id), v)
	a.event("volume %s renamed to %s", old, v.Name)
	return &pb.Result{Volume: v}, nil
}

func (a *apply) resizeVolume(op *pb.ResizeVolume) (*pb.Result, error) {
	v, err := a.find(op.Volume)
	if err != nil {
		return nil, err
	}
	if err := checkSize(op.SizeBytes); err != nil {
		return nil, err
	}
	if op.SizeBytes < v.SizeBytes {
		return nil, status.Errorf(status.Invalid, "volume %s has a size of %s: %s would shrink it, which its gateway must do after checking the data (`cairn volume resize`)", v.Name, ids.FormatSize(v.SizeBytes), ids.FormatSize(op.SizeBytes))
	}
	if err := a.pool(v.Domain, op.SizeBytes, v.Replicas).checkFits(op.SizeBytes, v.Replicas); err != nil {
		return nil, err
	}
	if op.SizeBytes > v.SizeBytes {
		more := op.SizeBytes - v.SizeBytes
		var thick uint64
		if v.Thick {
			thick = more * uint64(v.Replicas)
		}
		if err := cmp.Or(a.checkNotImage(v, "grow"), a.checkGrow(v), a.legacyQuota(v.Tenant, more, 0), a.checkThick(thick, 0)); err != nil {
			return nil, err
		}
	}
	from := v.SizeBytes
	v.SizeBytes = op.SizeBytes
	put(a.kv, key(tVolume, v.Id), v)
	a.event("volume %s grown from %s to %s", v.Name, ids.FormatSize(from), ids.FormatSize(v.SizeBytes))
	return &pb.Result{Volume: v}, nil
}
