package state

import (
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// A state that comes out of a backup is older than the world: stores hold
// volumes, chunks and epochs it has never heard of. So that nothing is given
// out twice, every counter jumps over what may have been given out since; the
// volumes' ids in the gap are remembered as lost, so that no store takes them
// for removed and drops them (Gone). All nodes make the same state of a backup, and so
// does a second restore of it: the first leader's first entry adds a random distance,
// which tells the two apart. Writer epochs have no room for one: a store that has
// sealed an epoch says so (chunk/volume/seal.go), and the next is above it. Volumes come back fenced, attached by
// nobody, and closed until they are trusted: then their layers, their chunks and which
// replicas are in sync are taken from their stores (found.go).
const (
	idGap    = uint64(1) << 32
	epochGap = uint32(1) << 14 // of 2^24; a thousand restores fit
	layerGap = uint32(1) << 16

	idRandom    = uint64(1) << 46 // over 64 restores ids stay below 2^53, up to which all readers of JSON count
	layerRandom = uint64(1) << 24
)

// restoredKey has the random number of the last restore, 0 until there is one; without
// a restore there is no such pair.
var restoredKey = key(tMeta, "anew")

// gap is what a counter jumps by. time and cluster are no counters.
var gap = map[string]uint64{"volume": idGap, "chunk": idGap, "event": 1 << 20}

// Restorer turns the pairs of a backup made at a time, in their order, into
// those of the state that begins with it. Two restorers of one backup make the
// same state.
type Restorer struct {
	MadeUnixNs int64
	given      uint64 // the last volume id given out before the backup
}

// Pair is what becomes of one pair; a nil key: nothing.
func (r *Restorer) Pair(k, v []byte) (key, val []byte) {
	switch k[0] {
	case tSession, tAge, tOwned, tReply, tToken: // their clients go by answers that never were
		return nil, nil
	case tMark: // stores have come further since, and are in later runs
		return nil, nil
	case tMeta:
		switch name := string(k[1:]); name {
		case "sessions", "oldest", string(restoredKey[1:]):
			return nil, nil
		default:
			if name == "volume" {
				r.given = u64(v)
			}
			if g, ok := gap[name]; ok {
				return k, put64(u64(v) + g)
			}
		}
	case tVolume:
		vol := &pb.Volume{}
		decode(v, vol)
		vol.Epoch = min(vol.Epoch+epochGap, ids.MaxEpoch)
		vol.HolderHost, vol.HolderSession, vol.AttachedUnixNs, vol.Moved = "", "", 0, false
		vol.RestoredUnixNs = r.MadeUnixNs
		vol.Revision += idGap
		m := NewMem()
		put(m, k, vol)
		return k, m.Get(k)
	}
	return k, v
}

// BackupEpoch is the epoch that a closed volume had when the backup was made.
func BackupEpoch(v *pb.Volume) ids.Epoch { return ids.Epoch(v.Epoch - min(v.Epoch, epochGap)) }

// Marks are the pairs to add at the end: which volume ids are lost, and that the first
// leader has to say where new ones begin.
func (r *Restorer) Marks() [][2][]byte {
	return [][2][]byte{{key(tMeta, "restored", r.given), put64(r.given + idGap)}, {restoredKey, put64(0)}}
}

// Restored reports whether the state came out of a backup and Housekeeping.restored has
// not been applied yet: nothing may be given out before.
func Restored(kv KV) bool {
	b := kv.Get(restoredKey)
	return b != nil && u64(b) == 0
}

func (a *apply) beginRestored(random uint64) {
	if !Restored(a.kv) {
		return
	}
	a.kv.Set(restoredKey, put64(random))
	by := random % idRandom
	for _, name := range []string{"volume", "chunk"} {
		from := u64(a.kv.Get(key(tMeta, name)))
		a.kv.Set(key(tMeta, name), put64(from+by))
		if name == "volume" {
			a.kv.Set(key(tMeta, "restored", from), put64(from+by))
		}
	}
	a.event("the metadata goes on from a backup: its volumes are closed until somebody trusts them")
}

// skipLayers keeps a volume's new layers apart from those that it got after the backup:
// stores still have what was written to them.
func (a *apply) skipLayers(v *pb.Volume) {
	random := u64(a.kv.Get(restoredKey))
	if random == 0 && FormatOf(a.kv) < 6 {
		return
	}
	if by := layerGap + uint32(random%layerRandom); v.LastLayer < 1<<32-1-by {
		v.LastLayer += by
	}
}

// lost is the ids that may belong to volumes this state has forgotten: (from,
// to] of each restore.
type lost [][2]uint64

func lostIDs(kv KV) (l lost) {
	prefix := key(tMeta, "restored")
	kv.Scan(prefix, nil, func(k, v []byte) bool {
		l = append(l, [2]uint64{u64(k[len(prefix):]), u64(v)})
		return true
	})
	return l
}

func (l lost) has(id uint64) bool {
	return slices.ContainsFunc(l, func(r [2]uint64) bool { return id > r[0] && id <= r[1] })
}

func (a *apply) trustVolume(op *pb.TrustVolume) (*pb.Result, error) {
	v, err := a.find(op.Volume)
	if err != nil {
		return nil, err
	}
	if v.RestoredUnixNs == 0 && v.Recovered == nil {
		return &pb.Result{Volume: v}, nil
	}
	if v.Recovered != nil {
		a.event("volume %s: what its recovery of %s may have lost is accepted: %s", v.Name, stamp(v.Recovered.UnixNs), v.Recovered.Loss)
	}
	if v.RestoredUnixNs > 0 {
		if op.Found != nil && FormatOf(a.kv) >= FoundFormat { // an older leader logs it, and ignores it
			err = a.takeFound(v, op.Found)
		} else {
			err = a.takeHeader(v, op.Header)
		}
		if err != nil {
			return nil, err
		}
		a.skipLayers(v)
		a.doubtKeys(v)
		a.event("volume %s: vouched for after a restore of the metadata", v.Name)
	}
	v.RestoredUnixNs, v.Recovered = 0, nil
	put(a.kv, key(tVolume, v.Id), v)
	return &pb.Result{Volume: v}, nil
}

// checkTrusted keeps a restored volume closed.
func checkTrusted(v *pb.Volume) error {
	if v.RestoredUnixNs == 0 {
		return nil
	}
	return status.Errorf(status.Held, "volume %s came out of a metadata backup of %s and is closed: `cairn volume trust %s` finds on its stores what has changed since, and opens it", v.Name, stamp(v.RestoredUnixNs), v.Name)
}
