package state

import (
	"cmp"
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// This file tracks which wrapping keys each volume and snapshot needs. The volume's header is
// authoritative, and each snapshot has its own header. From state version 7 on, the metadata
// records the key names for components that cannot read a header:
//
//   - A name is added before a header uses that key (beginRekey), and removed only after the
//     volume's holder has read the header (recordKeys).
//   - A snapshot keeps the names that its volume had, and a rollback restores them.
//   - Where the record may be wrong (after a rekey, a restore of the metadata or an upgrade),
//     Volume.keys_unverified makes the holder or a maintenance session read the headers.

// ownKeys returns the names of the keys that a volume's own header may need.
func ownKeys(v *pb.Volume) []string {
	if v.GetWrappedBy() == "" {
		return nil
	}
	return union([]string{v.WrappedBy}, v.OtherKeys...)
}

// union appends the names that a list lacks.
func union(list []string, more ...string) []string {
	for _, name := range more {
		if !slices.Contains(list, name) {
			list = append(list, name)
		}
	}
	return list
}

// originKeys returns the names of the keys that a clone needs to read its ancestors.
func originKeys(kv KV, v *pb.Volume) (names []string) {
	for _, from := range ancestors(kv, v) {
		o := VolumeByID(kv, from.VolumeId)
		if o == nil {
			continue
		}
		keys := layer(o, from.Layer).GetKeys()
		if len(keys) == 0 && (o.KeysUnverified || FormatOf(kv) < 7) {
			keys = ownKeys(o)
		}
		names = union(names, keys...)
	}
	return names
}

// WithOriginKeys completes a volume that is part of a reply with what follows from its ancestors:
// OriginKeys, and DataLoss while the state version does not store that.
func WithOriginKeys(kv KV, v *pb.Volume) *pb.Volume {
	v.OriginKeys = originKeys(kv, v)
	if FormatOf(kv) < dataLossFormat {
		v.DataLoss = derivedLoss(kv, v)
	}
	return v
}

// setOwnKeys records the keys of a volume's own header. keys must not be empty.
func setOwnKeys(v *pb.Volume, keys []string) {
	v.WrappedBy, v.OtherKeys = keys[0], slices.Clone(keys[1:])
	coverOpenLayers(v)
}

// coverOpenLayers adds a volume's keys to the layers that are becoming snapshots, because the
// header may be frozen at any moment.
func coverOpenLayers(v *pb.Volume) {
	for _, l := range v.Layers {
		if l.State == pb.LayerState_LAYER_STATE_OPEN && l.Id != v.Top {
			l.Keys = union(l.Keys, ownKeys(v)...)
		}
	}
}

// doubtKeys marks an encrypted volume's key names as unverified, so that its headers are read
// again.
func (a *apply) doubtKeys(v *pb.Volume) {
	if v.WrappedBy != "" && FormatOf(a.kv) >= 7 {
		v.KeysUnverified = true
	}
}

// doubtAllKeys migrates to state version 7. Older versions did not record the keys of snapshots.
func (a *apply) doubtAllKeys() {
	for _, v := range volumesThat(a.kv, func(v *pb.Volume) bool { return v.WrappedBy != "" && v.ChunkCount > 0 }) {
		v.KeysUnverified = true
		put(a.kv, key(tVolume, v.Id), v)
	}
}

// keysPrepared records the keys of a snapshot that is about to be taken.
func (a *apply) keysPrepared(v *pb.Volume) {
	if FormatOf(a.kv) >= 7 {
		coverOpenLayers(v)
		layer(v, layer(v, v.Top).Parent).KeyCheck = v.KeyCheck
	}
}

// keysNamed marks the keys as unverified if they changed while a snapshot was taken.
func (a *apply) keysNamed(v *pb.Volume, l *pb.Layer) {
	if len(l.Keys) != 1 || v.Rekeying {
		a.doubtKeys(v)
	}
}

// keysRolledBack gives a volume the keys of the snapshot that it is rolled back to. A volume that
// is rolled back to before its encryption stays encrypted, and its next writer creates a new
// header.
func (a *apply) keysRolledBack(v *pb.Volume, l *pb.Layer) {
	if v.WrappedBy == "" || FormatOf(a.kv) < 7 {
		return
	}
	if v.Rekeying, v.KeyCheck = false, l.KeyCheck; len(l.Keys) > 0 {
		setOwnKeys(v, l.Keys)
	} else if !v.KeysUnverified {
		v.PartlyPlain = v.WasPlain
	}
	if len(l.Keys) != 1 || v.WasPlain {
		a.doubtKeys(v)
	}
}

// expectKey records that a volume's header is about to be wrapped by a key. An unencrypted volume
// counts as encrypted from here on, so every later writer looks for its header.
func (a *apply) expectKey(v *pb.Volume, wrappedBy string) error {
	if err := cmp.Or(a.checkRekey(v, wrappedBy), a.checkCanEncrypt(wrappedBy)); err != nil {
		return err
	}
	if v.HolderSession != "" && !v.Maintenance && HostByName(a.kv, v.HolderHost).GetWraps()[wrappedBy] == "" {
		return status.Errorf(status.Permission, "volume %s is attached on host %s, which does not have key %q: add it to that host's configuration "+
			"as a [[key]], or move the volume", v.Name, v.HolderHost, wrappedBy)
	}
	if v.WrappedBy == "" {
		if ChunkAt(a.kv, v.Id, uint32(ids.HeaderChunk)) == nil {
			header := v.ChunkBytes * uint64(v.Replicas) // its allocation comes later, and must not fail
			if err := cmp.Or(checkStorage(tenantNamed(a.kv, v.Tenant), 0, header), a.checkChunkRoom(v, header)); err != nil {
				return err
			}
		}
		v.WasPlain = v.WasPlain || v.ChunkCount > 0 || v.HolderSession != "" // its holder may write before it learns of this
		v.PartlyPlain = v.WasPlain
	}
	setOwnKeys(v, union(ownKeys(v), wrappedBy))
	v.Rekeying, v.KeysUnverified, v.TailNotRekeyed = true, true, v.ShrunkFrom > 0
	a.event("volume %s: rekey started with key %s", v.Name, wrappedBy)
	return nil
}

// rewrap implements UpdateVolume.wrapped_by, with which an older host or client announces a rekey.
// Such a host reports nothing afterwards, so the new key is recorded as the one in use.
func (a *apply) rewrap(v *pb.Volume, wrappedBy string) error {
	if FormatOf(a.kv) >= 7 {
		if err := a.expectKey(v, wrappedBy); err != nil {
			return err
		}
		setOwnKeys(v, union([]string{wrappedBy}, ownKeys(v)...))
		return nil
	}
	if err := a.checkCanEncrypt(wrappedBy); err != nil {
		return err
	}
	v.WasPlain = v.WasPlain || v.WrappedBy == "" && v.ChunkCount > 0
	v.WrappedBy = wrappedBy
	a.event("volume %s: encrypted with a new data key, wrapped by key %s", v.Name, v.WrappedBy)
	return nil
}

// beginRekey announces a new key. Without a key name, it cancels the first encryption of a volume
// whose header could not be written.
func (a *apply) beginRekey(op *pb.BeginRekey) (*pb.Result, error) {
	v, err := a.current(op.VolumeId, op.Epoch)
	if err != nil {
		return nil, err
	}
	switch {
	case op.WrappedBy != "":
		if err := a.expectKey(v, op.WrappedBy); err != nil {
			return nil, err
		}
	case !v.Rekeying || !v.WasPlain:
		return nil, status.Errorf(status.Conflict, "volume %s is not being encrypted for the first time", v.Name)
	default:
		v.WrappedBy, v.OtherKeys, v.Rekeying, v.WasPlain, v.PartlyPlain, v.KeysUnverified = "", nil, false, false, false, false
		for _, l := range v.Layers {
			l.Keys = nil
		}
		a.event("volume %s: rekey failed; the volume stays unencrypted", v.Name)
	}
	put(a.kv, key(tVolume, v.Id), v)
	return &pb.Result{Volume: v}, nil
}

// recordKeys records the key names that a volume's holder has read from its headers.
func (a *apply) recordKeys(op *pb.RecordKeys) (*pb.Result, error) {
	v, err := a.current(op.VolumeId, op.Epoch)
	if err != nil {
		return nil, err
	}
	if v.WrappedBy == "" {
		return nil, status.Errorf(status.Conflict, "volume %s is not encrypted, and has no keys to record", v.Name)
	}
	read, err := map[uint32][]string{}, checkKeyNames(op.Keys)
	for _, s := range op.Snapshots {
		read[s.Layer], err = s.Keys, cmp.Or(err, checkKeyNames(s.Keys))
	}
	if err := cmp.Or(err, recordKeyCheck(v, op.KeyCheck)); err != nil {
		return nil, err
	}
	if len(op.Keys) > 0 {
		if op.Keys[0] != v.WrappedBy {
			a.event("volume %s: its header is wrapped by key %s, no longer by key %s", v.Name, op.Keys[0], v.WrappedBy)
		}
		setOwnKeys(v, op.Keys)
	}
	unread := false
	for _, l := range v.Layers {
		if keys, ok := read[l.Id]; l.State == pb.LayerState_LAYER_STATE_SNAPSHOT && ok {
			l.Keys = keys
		} else if l.State == pb.LayerState_LAYER_STATE_SNAPSHOT {
			unread = true
		}
	}
	v.KeysUnverified = v.KeysUnverified && unread
	v.PartlyPlain, v.WasPlain = op.PartlyPlain, v.WasPlain || op.PartlyPlain
	if op.Rewritten && v.Rekeying {
		v.Rekeying = false
		a.event("volume %s: rekey complete; all blocks are encrypted with the newest data key, wrapped by key %s", v.Name, v.WrappedBy)
	}
	put(a.kv, key(tVolume, v.Id), v)
	return &pb.Result{Volume: v}, nil
}

// maxKeyNames limits the keys that wrap one header. Each of the header's two key blocks names one.
const maxKeyNames = 4

func checkKeyNames(names []string) error {
	if len(names) > maxKeyNames {
		return status.Errorf(status.TooBig, "a header can be wrapped by at most %d keys, not %d", maxKeyNames, len(names))
	}
	for _, name := range names {
		if !validName(name) {
			return badName("key", name)
		}
	}
	return nil
}
