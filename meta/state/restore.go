package state

import (
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// This file turns a metadata backup into a usable state.
//
// A restored state is older than the stores, which hold volumes, chunks and epochs that it does not
// know. So that no id is allocated twice, every counter jumps over the range that may have been
// used since the backup. The volume ids in the gap are recorded as lost, so that no store treats
// them as removed and deletes their data (see Gone).
//
// Every node, and every restore of the same backup, produces the same state. The first leader's
// first entry therefore adds a random distance, which tells two restores apart. Writer epochs have
// too few bits for that; instead a store reports the epoch that it has sealed (package
// chunk/volume), and the next epoch is above it.
//
// Volumes come back fenced, detached, and closed until they are trusted. Their layers, chunks and
// in-sync replicas are then taken from their stores (restore_survey.go).
const (
	idGap    = uint64(1) << 32
	epochGap = uint32(1) << 14 // out of 2^24, which allows a thousand restores
	layerGap = uint32(1) << 16

	idRandom    = uint64(1) << 46 // keeps ids below 2^53, which all JSON readers handle, for 64 restores
	layerRandom = uint64(1) << 24
)

// restoredKey holds the random number of the last restore, or 0 until one is chosen. The key is
// absent if the state was never restored.
var restoredKey = key(tMeta, "anew")

// gap is the distance by which each counter jumps. The keys "time" and "cluster" are not counters.
var gap = map[string]uint64{"volume": idGap, "chunk": idGap, "event": 1 << 20}

// Restorer converts the pairs of a backup, in order, into those of the restored state. It is
// deterministic: two restorers of the same backup produce the same state.
type Restorer struct {
	MadeUnixNs int64
	given      uint64 // the last volume id allocated before the backup
}

// Pair converts one pair. It returns a nil key if the pair is dropped.
func (r *Restorer) Pair(k, v []byte) (key, val []byte) {
	switch k[0] {
	case tSession, tAge, tOwned, tReply, tToken: // their clients rely on results that the backup lacks
		return nil, nil
	case tMark: // stores have advanced since, and are in later runs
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
		closeVolume(vol, r.MadeUnixNs)
		m := NewMem()
		put(m, k, vol)
		return k, m.Get(k)
	}
	return k, v
}

// closeVolume fences a volume's writers, and closes it. knownUnixNs is the time up to which its row is current.
// The row of one that is closed already is no newer than it was, except for a deletion.
func closeVolume(v *pb.Volume, knownUnixNs int64) {
	if v.RestoredUnixNs == 0 { // a second jump would falsify BackupEpoch and BackupRevision
		v.Epoch, v.Revision = min(v.Epoch+epochGap, ids.MaxEpoch), v.Revision+idGap
	}
	if v.RestoredUnixNs == 0 || v.DeletedUnixNs > v.RestoredUnixNs {
		v.RestoredUnixNs = knownUnixNs
	}
	v.HolderHost, v.HolderSession, v.AttachedUnixNs, v.Moved, v.NameSettled = "", "", 0, false, false
	dropKeyChecks(v)
}

// BackupRevision returns the revision that a closed volume had when the backup was made, or a later one.
func BackupRevision(v *pb.Volume) uint64 { return v.Revision - min(v.Revision, idGap) }

// BackupEpoch returns the epoch that a closed volume had when the backup was made.
func BackupEpoch(v *pb.Volume) ids.Epoch { return ids.Epoch(v.Epoch - min(v.Epoch, epochGap)) }

// Marks returns the pairs to add at the end. They record which volume ids are lost, and that the
// first leader must choose where new ids begin.
func (r *Restorer) Marks() [][2][]byte {
	return [][2][]byte{{key(tMeta, "restored", r.given), put64(r.given + idGap)}, {restoredKey, put64(0)}}
}

// Restored reports whether the state was restored from a backup and Housekeeping.restored has not
// been applied yet. No id may be allocated until it has.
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
	a.settleEras()
	a.doubtClients(0)
	a.pauseTasks(random)
	a.voidLoginTokens()
	a.event("metadata restored from a backup: volumes are closed until you trust them")
}

// skipLayers keeps a volume's new layer ids apart from those that were used after the backup,
// because stores still have the data of those layers.
func (a *apply) skipLayers(v *pb.Volume) {
	random := u64(a.kv.Get(restoredKey))
	if random == 0 && FormatOf(a.kv) < 6 {
		return
	}
	if by := layerGap + uint32(random%layerRandom); v.LastLayer < 1<<32-1-by {
		v.LastLayer += by
	}
}

// lost holds the id ranges (from, to], one per restore, that may belong to volumes this state does
// not know.
type lost [][2]uint64

func lostIDs(kv KV) lost { return idRanges(kv, "restored") }

func idRanges(kv KV, name string) (l lost) {
	prefix := key(tMeta, name)
	kv.Scan(prefix, nil, func(k, v []byte) bool {
		l = append(l, [2]uint64{u64(k[len(prefix):]), u64(v)})
		return true
	})
	return l
}

func (l lost) has(id uint64) bool {
	return slices.ContainsFunc(l, func(r [2]uint64) bool { return id > r[0] && id <= r[1] })
}

func (a *apply) markLost(from, to uint64) {
	if k := key(tMeta, "restored", from); to > max(from, u64(a.kv.Get(k))) {
		a.kv.Set(k, put64(to))
	}
}

// markFound takes an id out of the lost ranges, so that the stores delete the volume's data once it is purged.
func (a *apply) markFound(id uint64) {
	var rest lost
	for _, r := range lostIDs(a.kv) {
		if (lost{r}).has(id) {
			a.kv.Delete(key(tMeta, "restored", r[0]))
			rest = append(rest, [2]uint64{r[0], id - 1}, [2]uint64{id, r[1]})
		}
	}
	for _, r := range rest {
		a.markLost(r[0], r[1])
	}
}

func (a *apply) trustVolume(op *pb.TrustVolume) (*pb.Result, error) {
	if op.Adopt != nil {
		return a.adopt(op.Adopt)
	}
	v, err := a.findEvenStandby(op.Volume, "")
	if parent := VolumeByName(a.kv, op.Volume); parent.GetDeletedUnixNs() > 0 && op.Found != nil && FormatOf(a.kv) >= RevertFormat {
		v, err = parent, nil // its clones still read from it
	}
	restoring := owningTask(a.kv, v.GetOwner())
	if err != nil && (!inPlace(restoring) || restoring.State != taskPaused) {
		return nil, err
	}
	if op.AcceptHeader {
		return a.acceptHeader(v)
	}
	if v.RestoredUnixNs == 0 && v.Recovered == nil {
		return &pb.Result{Volume: v}, nil
	}
	if v.Recovered != nil {
		a.event("volume %s: possible data loss from its recovery of %s accepted: %s", v.Name, stamp(v.Recovered.UnixNs), v.Recovered.Loss)
	}
	if v.RestoredUnixNs > 0 {
		if op.Found != nil {
			err = a.takeFound(v, op.Found)
		} else {
			err = a.takeHeader(v, op.Header)
		}
		if err != nil {
			return nil, err
		}
		if op.Found.GetMore() {
			put(a.kv, key(tVolume, v.Id), v)
			return &pb.Result{Volume: v}, nil
		}
		if FormatOf(a.kv) >= RevertFormat {
			a.markFound(v.Id)
		}
		a.recordSurveyedLoss(v, op.AcceptLoss || v.Recovered == nil && op.Found.GetRecord().GetRecovered() != nil)
		a.skipLayers(v)
		a.doubtKeys(v)
		a.event("volume %s: trusted after a restore of the metadata", v.Name)
	}
	v.RestoredUnixNs, v.Recovered, v.NameSettled = 0, nil, false
	put(a.kv, key(tVolume, v.Id), v)
	a.settleInPlace(restoring)
	return &pb.Result{Volume: v}, nil
}

// checkTrusted returns an error if a volume was restored and is still closed.
func checkTrusted(v *pb.Volume) error {
	if v.RestoredUnixNs == 0 {
		return nil
	}
	return status.Errorf(status.Held, "volume %s is closed, because its metadata was restored from a backup or went back in time: `cairn volume trust %[1]s` finds "+
		"later changes on its stores and opens it", v.Name)
}
