package state

import (
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// This file records that a volume's encryption header is authenticated (see package cipher). A
// header that does not match its key check is refused, and a missing check refuses nothing. So a
// check is recorded only by the writer that has made the header durable, and is dropped wherever
// the header may legitimately go back:
//
//   - A snapshot keeps the check that its volume had before the freeze, and a rollback restores it.
//   - A host of an earlier release removes the MAC in a rekey.
//   - A recovery accepts out-of-sync replicas, and a restored backup does not know what happened
//     after it was made.
//
// The volume's next writer records the check again.

// maxKeyCheckBytes limits the size of a key check, which the metadata does not interpret.
const maxKeyCheckBytes = 64

// recordKeyCheck records the check that a volume's writer reports, if any.
func recordKeyCheck(v *pb.Volume, check []byte) error {
	if len(check) > maxKeyCheckBytes {
		return status.Errorf(status.TooBig, "the key check of volume %s has %d bytes, but the limit is %d", v.Name, len(check), maxKeyCheckBytes)
	}
	if len(check) > 0 {
		v.KeyCheck = check
	}
	return nil
}

// dropKeyCheckForOlderWriter drops a volume's check if its new holder may remove the header's MAC.
// A maintenance session never writes the header.
func (a *apply) dropKeyCheckForOlderWriter(v *pb.Volume) {
	if len(v.KeyCheck) > 0 && !v.Maintenance && !HasFeature(HostByName(a.kv, v.HolderHost), FeatureHeaderMAC) {
		v.KeyCheck = nil
	}
}

// dropKeyChecks drops the checks of a volume and of its snapshots.
func dropKeyChecks(v *pb.Volume) {
	v.KeyCheck = nil
	for _, l := range v.Layers {
		l.KeyCheck = nil
	}
}

// acceptHeader makes gateways believe the headers that a volume's stores have now, including what
// they say about unencrypted blocks.
func (a *apply) acceptHeader(v *pb.Volume) (*pb.Result, error) {
	if v.WrappedBy == "" {
		return nil, status.Errorf(status.Invalid, "volume %s is not encrypted, so it has no header to trust", v.Name)
	}
	dropKeyChecks(v)
	v.WasPlain = true
	a.doubtKeys(v)
	put(a.kv, key(tVolume, v.Id), v)
	a.event("volume %s: its encryption header is trusted as it is on the stores", v.Name)
	return &pb.Result{Volume: v}, nil
}
