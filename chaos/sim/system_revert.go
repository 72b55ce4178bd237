// This file simulates the volume records on the stores, and system disks that return to a snapshot while the
// data disks do not. What the stores know must overrule the older metadata.

package sim

import (
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/chunk/survey"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

// storeRecords stands in for a store's volume records. They are kept beside the disk, so that they take none of its space.
type storeRecords struct {
	of      map[uint64]*survey.Record
	entries int // of the metadata's log, when they were last compared with it
}

// keepRecords updates the records as a host does: when it starts, and after every change but a new chunk.
func (n *node) keepRecords(starts bool) {
	m, held := n.w.meta, n.held()
	if !starts && n.records.entries == len(m.log) && len(n.records.of) >= len(held) {
		return
	}
	kept := map[uint64]*survey.Record{}
	for _, id := range held {
		v, r := state.VolumeByID(m.kv, uint64(id)), n.records.of[uint64(id)]
		if v != nil && v.RestoredUnixNs == 0 && (starts || r == nil || !equalButForChunks(r.Volume, v)) {
			r = &survey.Record{Volume: v, Chunks: state.Chunks(m.kv, v.Id), Moment: state.Now(m.kv)}
		}
		if r != nil {
			kept[uint64(id)] = r
		}
	}
	n.records = storeRecords{kept, len(m.log)}
}

func equalButForChunks(a, b *pb.Volume) bool {
	a = proto.CloneOf(a)
	a.ChunkCount, a.EmptyRuns, a.ChargeSequence = b.ChunkCount, b.EmptyRuns, b.ChargeSequence
	return proto.Equal(a, b)
}

// knowledge is what an opened store reports when it registers.
func (n *node) knowledge() *pb.StoreKnowledge {
	k := &pb.StoreKnowledge{}
	for _, id := range slices.Sorted(maps.Keys(n.opened.Volumes())) {
		if id >= firstBallast && id < firstBallast+ids.VolumeID(len(n.w.faults.ballasts)) || id == neighbour {
			continue
		}
		k.LastVolume, k.LastChunk = uint64(id), max(k.LastChunk, uint64(n.opened.LastChunk(id)))
		if r := n.records.of[uint64(id)]; r != nil && r.Moment != nil {
			k.Moments = append(k.Moments, r.Moment)
		}
	}
	return k
}

// noFalseAlarm is checked after each registration: no crash, election or old disk looks like a revert.
func (c *checker) noFalseAlarm(n *node) {
	if m := c.w.meta; m.lost == nil && state.EverRestored(m.kv) {
		c.w.violate("P7", "%s has closed the volumes, although the metadata never went back", n.name)
	}
}

// reverts reports whether the metadata returns to an earlier state without a restore.
func (w *world) reverts() bool {
	return slices.ContainsFunc(w.faults.plan, func(f Fault) bool { return f.Kind == SystemRevert })
}

// unknownSinceRevert reports whether reverted metadata may take a store for an older copy, because that has no record to show.
func (n *node) unknownSinceRevert() bool {
	return n.w.reverts() && n.w.meta.lost != nil && len(n.records.of) == 0
}

// revert replaces the state with an earlier one, and restarts the service and its clients.
func (m *meta) revert(snapshot *state.Mem) {
	m.fall()
	m.kv, m.lost, m.base, m.log = snapshot.Clone(), m.kv, snapshot.Clone(), nil
	for _, a := range m.agents {
		a.free = nil
	}
	m.elect()
}

// recordsOf returns the stores' records of a volume. After a restore there are none, as on stores of an early release.
func (w *world) recordsOf(id uint64) (records []*survey.Record) {
	for _, n := range w.nodes {
		if r := n.records.of[id]; r != nil && w.reverts() {
			r.Lost = state.MomentLost(state.ErasOf(w.meta.kv), r.Moment)
			records = append(records, r)
		}
	}
	return records
}

func (w *world) surveyInput(v *pb.Volume) survey.Input {
	return survey.Input{Volume: v, Chunks: state.Chunks(w.meta.kv, v.Id), BackupEpoch: state.BackupEpoch(v), BackupRevision: state.BackupRevision(v),
		Records: w.recordsOf(v.Id), Blocks: blockLister{w, ids.VolumeID(v.Id)}}
}

// adoptRecords recreates the volumes that the metadata lacks, and deletes or undeletes others, as `cairn volume trust --all` does.
func (w *world) adoptRecords() {
	for _, last := range slices.Concat(state.Volumes(w.meta.lost), state.DeletedVolumes(w.meta.lost)) {
		r := survey.Newest(w.recordsOf(last.Id))
		if v := state.VolumeByID(w.meta.kv, last.Id); v != nil {
			in := w.surveyInput(v)
			if r = in.Newer(); r != nil && !state.NeedsAdoption(v, r.Volume) {
				continue
			}
		}
		if r != nil {
			w.operator.do(&pb.Command{Op: &pb.Command_TrustVolume{TrustVolume: &pb.TrustVolume{Adopt: r.Volume}}}, func() {})
			w.expect("a record is adopted", w.meta.idle)
		}
	}
}

// asItLastWas checks that each volume with data has its last name, size and snapshots again, and that its ID stays its own.
func (c *checker) asItLastWas() {
	w := c.w
	if w.failed != nil {
		return
	}
	describe := func(v *pb.Volume) *pb.Volume {
		d := &pb.Volume{Name: v.GetName(), SizeBytes: v.GetSizeBytes(), ShrunkFrom: v.GetShrunkFrom(), Replicas: v.GetReplicas(), Top: v.GetTop(), History: v.GetHistory(), DeletedUnixNs: v.GetDeletedUnixNs()}
		for _, l := range v.GetLayers() {
			if l.State == pb.LayerState_LAYER_STATE_SNAPSHOT && l.Name != survey.RecoveredName(l.Id) {
				d.Layers = append(d.Layers, &pb.Layer{Id: l.Id, Name: l.Name})
			}
		}
		return d
	}
	for _, last := range state.Volumes(w.meta.lost) {
		if len(w.recordsOf(last.Id)) == 0 || w.failed != nil {
			continue
		}
		if got, want := describe(state.VolumeByID(w.meta.kv, last.Id)), describe(last); !proto.Equal(got, want) {
			w.violate("P2", "after the system disks were reverted, volume %d is {%v} instead of {%v}", last.Id, got, want)
		}
	}
	trial := state.NewOverlay(w.meta.kv)
	state.Apply(trial, &pb.Command{Session: "trial", Op: &pb.Command_OpenSession{OpenSession: &pb.OpenSession{}}})
	next := state.Apply(trial, &pb.Command{Session: "trial", Seq: 1, Op: &pb.Command_CreateVolume{CreateVolume: &pb.CreateVolume{Name: "next", SizeBytes: ids.BlockSize, Replicas: 1}}})
	for _, n := range w.nodes {
		if id := next.Volume.GetId(); n.store.Holds(ids.VolumeID(id)) {
			w.violate("P8", "after the system disks were reverted, a new volume gets ID %d, of which %s has data", id, n.name)
		}
	}
}
