package state

import (
	"cmp"
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// The header of a volume decides which keys it needs, and each snapshot shows a header of its own.
// From state version 7 on, the metadata records their names for all who cannot read a header:
//
//   - A name is added before a header gets that key (beginRekey), and removed only after the
//     volume's holder has read the header (recordKeys).
//   - A snapshot keeps the names that its volume had, and a rollback brings them back.
//   - Where the record may be wrong, Volume.keys_unverified has the holder, or a maintenance
//     session, read the headers: after a rekey, a restore of the metadata, or an upgrade.

// keysFormat is the state version from which the names are recorded.
const keysFormat = 7

// ownKeys names the keys that a volume's own header may need.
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

// originKeys names the keys that a clone needs to read its origins.
func originKeys(kv KV, v *pb.Volume) (names []string) {
	for _, from := range ancestors(kv, v) {
		o := VolumeByID(kv, from.VolumeId)
		if o == nil {
			continue
		}
		keys := layer(o, from.Layer).GetKeys()
		if len(keys) == 0 && (o.KeysUnverified || FormatOf(kv) < keysFormat) {
			keys = ownKeys(o)
		}
		names = union(names, keys...)
	}
	return names
}

// WithOriginKeys sets OriginKeys of a volume that is part of an answer.
func WithOriginKeys(kv KV, v *pb.Volume) *pb.Volume {
	v.OriginKeys = originKeys(kv, v)
	return v
}

// setOwnKeys records the keys of a volume's own header, of which there is at least one.
func setOwnKeys(v *pb.Volume, keys []string) {
	v.WrappedBy, v.OtherKeys = keys[0], slices.Clone(keys[1:])
	coverOpenLayers(v)
}

// coverOpenLayers adds a volume's keys to the layers that are becoming snapshots: the header may
// be frozen at any moment.
func coverOpenLayers(v *pb.Volume) {
	for _, l := range v.Layers {
		if l.State == pb.LayerState_LAYER_STATE_OPEN && l.Id != v.Top {
			l.Keys = union(l.Keys, ownKeys(v)...)
		}
	}
}

// doubtKeys has the headers of an encrypted volume read again.
func (a *apply) doubtKeys(v *pb.Volume) {
	if v.WrappedBy != "" && FormatOf(a.kv) >= keysFormat {
		v.KeysUnverified = true
	}
}

// doubtAllKeys begins state version 7: older versions have not recorded the keys of snapshots.
func (a *apply) doubtAllKeys() {
	for _, v := range volumesThat(a.kv, func(v *pb.Volume) bool { return v.WrappedBy != "" && v.ChunkCount > 0 }) {
		v.KeysUnverified = true
		put(a.kv, key(tVolume, v.Id), v)
	}
}

// keysPrepared notes the keys of a snapshot that is about to be taken.
func (a *apply) keysPrepared(v *pb.Volume) {
	if FormatOf(a.kv) >= keysFormat {
		coverOpenLayers(v)
	}
}

// keysNamed doubts the keys of a snapshot that was taken while they changed.
func (a *apply) keysNamed(v *pb.Volume, l *pb.Layer) {
	if len(l.Keys) != 1 || v.Rekeying {
		a.doubtKeys(v)
	}
}

// keysRolledBack gives a volume the keys of the snapshot whose header it shows again. One that is
// rolled back to before its encryption stays encrypted: its next writer makes a new header.
func (a *apply) keysRolledBack(v *pb.Volume, l *pb.Layer) {
	if v.WrappedBy == "" || FormatOf(a.kv) < keysFormat {
		return
	}
	if v.Rekeying = false; len(l.Keys) > 0 {
		setOwnKeys(v, l.Keys)
	} else if !v.KeysUnverified {
		v.PartlyPlain = v.WasPlain
	}
	if len(l.Keys) != 1 || v.WasPlain {
		a.doubtKeys(v)
	}
}

// expectKey records that a volume's header is about to be wrapped by a key. A plain volume is an
// encrypted one from here on: every later writer looks for its header.
func (a *apply) expectKey(v *pb.Volume, wrappedBy string) error {
	if err := a.checkKeeps(wrappedBy); err != nil {
		return err
	}
	if v.HolderSession != "" && !v.Maintenance && HostByName(a.kv, v.HolderHost).GetWraps()[wrappedBy] == "" {
		return status.Errorf(status.Permission, "volume %s is attached on host %s, which does not have key %q: put it into that host's configuration as a [[key]], or move the volume", v.Name, v.HolderHost, wrappedBy)
	}
	if v.WrappedBy == "" {
		if ChunkAt(a.kv, v.Id, uint32(ids.HeaderChunk)) == nil {
			if err := a.checkChunkRoom(v, v.ChunkBytes*uint64(v.Replicas)); err != nil {
				return err
			}
		}
		v.WasPlain = v.WasPlain || v.ChunkCount > 0 || v.HolderSession != "" // its holder may write before it hears of this
		v.PartlyPlain = v.WasPlain
	}
	setOwnKeys(v, union(ownKeys(v), wrappedBy))
	v.Rekeying, v.KeysUnverified = true, true
	a.event("volume %s: a rekey begins, with key %s", v.Name, wrappedBy)
	return nil
}

// rewrap is UpdateVolume.wrapped_by, which announces a rekey by an older host or command. Such a
// host reports nothing afterwards, so the new key is recorded as the one in use.
func (a *apply) rewrap(v *pb.Volume, wrappedBy string) error {
	if FormatOf(a.kv) >= keysFormat {
		if err := a.expectKey(v, wrappedBy); err != nil {
			return err
		}
		setOwnKeys(v, union([]string{wrappedBy}, ownKeys(v)...))
		return nil
	}
	if err := a.checkKeeps(wrappedBy); err != nil {
		return err
	}
	v.WasPlain = v.WasPlain || v.WrappedBy == "" && v.ChunkCount > 0
	v.WrappedBy = wrappedBy
	a.event("volume %s: encrypted with a new key, which key %s wraps", v.Name, v.WrappedBy)
	return nil
}

// beginRekey announces a new key. Without the name of one, it takes back the first key of a plain
// volume, whose header could not be written.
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
		return nil, status.Errorf(status.Conflict, "volume %s is not getting its first key", v.Name)
	default:
		v.WrappedBy, v.OtherKeys, v.Rekeying, v.WasPlain, v.PartlyPlain, v.KeysUnverified = "", nil, false, false, false, false
		for _, l := range v.Layers {
			l.Keys = nil
		}
		a.event("volume %s: its rekey has failed, and it stays unencrypted", v.Name)
	}
	put(a.kv, key(tVolume, v.Id), v)
	return &pb.Result{Volume: v}, nil
}

// recordKeys takes what a volume's holder has read in its headers.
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
	if err != nil {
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
		a.event("volume %s: all its blocks are encrypted with its newest key, which key %s wraps", v.Name, v.WrappedBy)
	}
	put(a.kv, key(tVolume, v.Id), v)
	return &pb.Result{Volume: v}, nil
}

// maxKeyNames bounds the keys that wrap one header: its two blocks of keys name one each.
const maxKeyNames = 4

func checkKeyNames(names []string) error {
	if len(names) > maxKeyNames {
		return status.Errorf(status.TooBig, "a header can be wrapped by %d keys, not by %d", maxKeyNames, len(names))
	}
	for _, name := range names {
		if !validName(name) {
			return badName("key", name)
		}
	}
	return nil
}
