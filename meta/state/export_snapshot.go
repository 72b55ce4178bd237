// This file implements the snapshots from which volumes in use are exported. A tenant must be able to get
// its data out, so quotas do not count them. In return they are few, cannot be kept, and have a lease: the
// export renews it, and the leader deletes a snapshot whose lease has not changed for ExportLease.

package state

import (
	"slices"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	// OwnerExport owns the snapshot of an export. An UpdateSnapshot that sets it again renews the lease.
	OwnerExport = "export"
	// ExportLease is how long such a snapshot outlives its last renewal, at least.
	ExportLease = 30 * time.Second
	// MaxExportSnapshots limits them for one volume.
	MaxExportSnapshots = 4

	exportFormat = 9
)

// exportLeases begins the keys of the leases, which continue with the volume's id and the layer. The value
// counts the renewals.
var exportLeases = key(tMeta, "export/")

func exportLeaseKey(volume uint64, layer uint32) []byte {
	return key(tMeta, exportLeases[1:], volume, layer)
}

// exportLayers returns the snapshots of exports. v may be nil.
func exportLayers(v *pb.Volume) (layers []uint32) {
	for _, l := range v.GetLayers() {
		if l.Owner == OwnerExport {
			layers = append(layers, l.Id)
		}
	}
	return layers
}

// listExports updates the leases for a volume that changes from old to v. Either may be nil.
func listExports(kv KV, old, v *pb.Volume) {
	was, is := exportLayers(old), exportLayers(v)
	for _, id := range was {
		if !slices.Contains(is, id) {
			kv.Delete(exportLeaseKey(old.Id, id))
		}
	}
	for _, id := range is {
		if !slices.Contains(was, id) {
			kv.Set(exportLeaseKey(v.Id, id), put64(0))
		}
	}
}

// Export is the state of an export's lease.
type Export struct {
	Volume   uint64
	Layer    uint32
	Snapshot string
	Renewals uint64
}

// Exports returns the leases of the snapshots that can be deleted.
func Exports(kv KV) (all []Export) {
	kv.Scan(exportLeases, nil, func(k, renewals []byte) bool {
		v := VolumeByID(kv, u64(k[len(exportLeases):]))
		for _, id := range exportLayers(v) {
			if slices.Equal(k, exportLeaseKey(v.Id, id)) && v.DeletedUnixNs == 0 && v.RestoredUnixNs == 0 {
				all = append(all, Export{v.Id, id, layer(v, id).Name, u64(renewals)})
			}
		}
		return true
	})
	return all
}

func exportVersion(op *pb.NameSnapshots) uint32 {
	return versionIf(exportFormat, op.GetOwner() == OwnerExport)
}

// checkNewOwner is checkOwner for a snapshot that is being taken.
func (a *apply) checkNewOwner(owner string, holds []string) error {
	if owner == OwnerExport && len(holds) == 0 && FormatOf(a.kv) >= exportFormat {
		return nil
	}
	return checkOwner(owner)
}

// endsWithExport refuses a hold or a clone, which would keep a snapshot that no quota has counted.
func endsWithExport(v *pb.Volume, l *pb.Layer) error {
	return status.Errorf(status.Invalid, "snapshot %s of volume %s ends with its export, and cannot be kept: take another with `cairn snapshot create`", l.Name, v.Name)
}

// renewExport is updateSnapshot for the snapshot of an export.
func (a *apply) renewExport(v *pb.Volume, l *pb.Layer, op *pb.UpdateSnapshot) (*pb.Result, error) {
	if op.GetOwner() != OwnerExport || op.Hold != "" {
		return nil, endsWithExport(v, l)
	}
	k := exportLeaseKey(v.Id, l.Id)
	a.kv.Set(k, put64(u64(a.kv.Get(k))+1))
	return &pb.Result{}, nil
}
