// This file simulates the loss of the metadata and its restore from a backup.

package sim

import (
	"bytes"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/chunk/survey"
	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// backUp saves a copy of the current state.
func (m *meta) backUp() { m.backups = append(m.backups, m.kv.Clone()) }

// usableBackup returns the oldest backup since which no store has changed its incarnation, or nil.
// An older one might need `cairn volume recover`, which is not simulated.
func (m *meta) usableBackup() *state.Mem {
	for _, b := range m.backups {
		if !slices.ContainsFunc(state.Stores(m.kv), func(s *pb.Store) bool { return state.StoreByID(b, s.Id).GetIncarnation() != s.Incarnation }) {
			return b
		}
	}
	return nil
}

// restore replaces the state as `cairn meta restore` does, and elects a leader.
func (m *meta) restore(backup *state.Mem) {
	m.fall()
	r := &state.Restorer{MadeUnixNs: max(int64(m.w.now), 1)}
	m.kv, m.lost = state.NewMem(), m.kv
	backup.Scan(nil, nil, func(k, v []byte) bool {
		if k, v = r.Pair(bytes.Clone(k), bytes.Clone(v)); k != nil {
			m.kv.Set(k, v)
		}
		return true
	})
	for _, pair := range r.Marks() {
		m.kv.Set(pair[0], pair[1])
	}
	m.base, m.log = m.kv.Clone(), nil
	m.apply(&pb.Command{LeaderRun: uint64(m.terms + 1), Op: &pb.Command_Housekeeping{Housekeeping: &pb.Housekeeping{Restored: m.w.rng.Uint64() | 1}}})
	m.elect()
}

// restoreMetadata loses the metadata after the workload, restores a backup taken during it or reverts
// to a snapshot, and trusts the volumes. All flushed data must be readable again, including snapshots.
func (w *world) restoreMetadata() {
	backup := w.meta.usableBackup()
	if backup == nil || w.failed != nil {
		return
	}
	w.converge("to restore the metadata")
	w.leaveBehind()
	if w.failed != nil || !w.load.flushed() {
		return
	}
	w.note("operator", "restore metadata", func() string { return "" })
	w.operator.rolling = true // prevents attaches
	for _, g := range w.gates {
		g.kill()
	}
	w.expect("the last commands are committed", w.meta.idle)
	for _, n := range w.nodes {
		if n.up() {
			n.keepRecords(false) // commands wait for that
		}
		n.powerLoss(w.rng.IntN(101))
		clear(n.forgot)
	}
	if w.reverts() {
		w.meta.revert(backup)
	} else {
		w.meta.restore(backup)
	}
	for _, n := range w.nodes {
		n.start()
		w.operator.drain(n, false)
	}
	collected := w.now + 2*gcEvery // let garbage collection run before the volumes are trusted
	w.expect("the stores are back", func() bool {
		return w.now > collected && w.meta.idle() && !slices.ContainsFunc(w.nodes, func(n *node) bool { return !n.up() })
	})
	if state.EverRestored(w.meta.kv) { // a revert that has lost no change need not be noticed
		w.adoptRecords()
		w.trustAll()
	}
	if w.check.asItLastWas(); w.awaitsRecovery() {
		return
	}
	w.operator.rolling = false
	for _, g := range w.gates {
		g.start()
	}
	w.stats.Restores++
	w.converge("after a restore of the metadata")
	w.everythingRead()
}

// awaitsRecovery reports whether a chunk has no in-sync replica after a restore, because every store
// that was really in sync had changed its incarnation before the backup. The backup cannot show that
// they were resynced afterwards, so the volume needs `cairn volume recover`, which is not simulated.
func (w *world) awaitsRecovery() bool {
	kv, lost := w.meta.kv, w.meta.lost
	if lost == nil {
		return false
	}
	inSync := func(v *pb.Volume, c *pb.Chunk) (stores [][]byte) {
		for _, m := range v.GetMembers() {
			if m.InSync && slices.ContainsFunc(c.GetStores(), func(id []byte) bool { return bytes.Equal(id, m.Store) }) {
				stores = append(stores, m.Store)
			}
		}
		return stores
	}
	for _, v := range state.Volumes(kv) {
		undoubted := func(id []byte) bool {
			return !slices.ContainsFunc(v.Members, func(m *pb.Member) bool {
				return bytes.Equal(id, m.Store) && (m.Older || m.Incarnation != state.StoreByID(kv, id).GetIncarnation())
			})
		}
		for _, c := range state.Chunks(kv, v.Id) {
			really := inSync(state.VolumeByID(lost, v.Id), state.ChunkAt(lost, v.Id, c.Index))
			if v.RestoredUnixNs == 0 && len(inSync(v, c)) == 0 && len(really) > 0 && !slices.ContainsFunc(really, undoubted) {
				return true
			}
		}
	}
	return false
}

// expect runs until ok holds, and fails the run if that takes too long.
func (w *world) expect(what string, ok func() bool) bool {
	if !w.runUntil(w.now+healWithin, ok) {
		w.violate("converge", "timed out after %v waiting until %s: %s", healWithin, what, w.picture())
	}
	return w.failed == nil
}

// leaveBehind sometimes stops a store and writes without it, so that the backup wrongly lists it as
// in sync.
func (w *world) leaveBehind() {
	a, n := w.operator.serving(), w.nodes[w.rng.IntN(len(w.nodes))]
	if w.failed != nil || a == nil || a.g.node == n || w.meta.volume().Replicas < 2 || w.chance(2) {
		return
	}
	n.kill()
	for range 2 {
		o := a.client.submit(&volume.Op{Kind: volume.OpWrite, FUA: true, Off: windows[1].first * ids.BlockSize, Len: windows[1].count * ids.BlockSize}, true)
		w.expect("a write completes", func() bool { return o.over })
	}
}

// trustAll trusts the volume and its clones, parents first, and tells the checker which snapshots
// and clones exist now.
func (w *world) trustAll() {
	if w.failed != nil || !w.trust(w.meta.volume()) {
		w.violate("P2", "the volume is considered removed after a metadata restore")
		return
	}
	w.check.snapshotsFound()
	for _, c := range w.clones {
		v := state.VolumeByName(w.meta.kv, c.name)
		switch {
		case !c.made || w.failed != nil:
		case v == nil: // created after the backup, or deleted at that time
			c.gone = true
		case !c.gone && !w.trust(v):
			w.violate("P2", "clone %s is considered removed after a metadata restore", c.name)
		}
	}
	for _, c := range slices.Backward(w.clones) {
		if c.gone {
			w.forget(c)
		}
	}
}

// forget removes the restored record of a clone that is no longer read. It would keep a deleted
// snapshot from being merged.
func (w *world) forget(c *clone) {
	for _, cmd := range []*pb.Command{
		{Op: &pb.Command_DeleteVolume{DeleteVolume: &pb.DeleteVolume{Volume: c.name}}},
		{Op: &pb.Command_PurgeVolume{PurgeVolume: &pb.PurgeVolume{Volume: c.name}}},
	} {
		w.operator.ask(cmd, func(error) {}) // at most one of the two applies
		w.expect("a clone is removed", w.meta.idle)
	}
}

// trust does what `cairn volume trust` does. It returns false if the volume was removed after the
// backup.
func (w *world) trust(v *pb.Volume) bool {
	in := w.surveyInput(v)
	if o := v.Origin; o != nil {
		parent := state.VolumeByID(w.meta.kv, o.VolumeId)
		removed := parent.RestoredUnixNs > 0 && !w.trust(parent)
		in.OriginGone = removed || !slices.ContainsFunc(state.VolumeByID(w.meta.kv, o.VolumeId).Layers, func(l *pb.Layer) bool {
			return l.Id == o.Layer && l.State == pb.LayerState_LAYER_STATE_SNAPSHOT
		})
	}
	for _, n := range w.nodes {
		var has *pb.StoreSurvey
		var err error
		n.immediately(func() { has, err = n.store.Survey(ids.VolumeID(v.Id), 0) })
		if err != nil {
			w.violate("sim", "cannot survey %s: %v", n.name, err)
		}
		in.Stores = append(in.Stores, &survey.Store{ID: n.id, Host: n.host, Domain: n.host, Incarnation: uint64(n.store.Incarnation()), Has: has})
		if has == nil {
			continue
		}
		if h := n.findHeader(v, has); h.GetVersion() > in.Header.GetVersion() {
			in.Header = h
		}
	}
	res, err := survey.Reconcile(in)
	if err != nil {
		if status.Of(err) != status.NotFound {
			w.violate("P2", "all stores respond, but %v", err)
		}
		return false
	}
	w.check.inferred(in, res)
	w.operator.do(&pb.Command{Op: &pb.Command_TrustVolume{TrustVolume: &pb.TrustVolume{Volume: v.Name, Found: res.Found}}}, func() {})
	return w.expect("the volume is trusted", w.meta.idle)
}

// blockLister reads the index of a volume's stores for a survey.
type blockLister struct {
	w      *world
	volume ids.VolumeID
}

// Versions implements survey.BlockLister.
func (b blockLister) Versions(st *survey.Store, chunk uint64, layer uint32) (versions []uint64, err error) {
	n := b.w.nodes[slices.IndexFunc(b.w.nodes, func(n *node) bool { return n.id == st.ID })]
	n.immediately(func() { versions, err = n.store.SurveyBlocks(b.volume, ids.ChunkID(chunk), ids.LayerID(layer)) })
	return versions, err
}

// findHeader looks for a volume's encryption header as a host does.
func (n *node) findHeader(v *pb.Volume, has *pb.StoreSurvey) (h *pb.Header) {
	n.disk.drain()
	n.now(func() (err error) {
		h, err = survey.FindHeader(v, nil, has.GetLayers(), func(q *wire.Request) (*wire.Reply, error) {
			var got replySink
			if n.store.Submit([]*wire.Request{q}, &got); len(got) != 1 {
				return nil, status.Errorf(status.Internal, "the store did not reply")
			}
			return got[0], got[0].Err()
		})
		return err
	})
	return h
}

// inferred repeats a survey as if the stores had been written by an older version that did not
// record layer parents. The survey may be refused, but must not give a different result. Those
// versions had no rollback that keeps the old top.
func (c *checker) inferred(in survey.Input, told *survey.Result) {
	if c.w.stats.Rollbacks > 0 {
		return
	}
	for _, st := range in.Stores {
		for _, l := range st.Has.GetLayers().GetLayers() {
			l.ParentDistance = 0
		}
	}
	if res, err := survey.Reconcile(in); err == nil && !proto.Equal(res.Found, told.Found) {
		c.w.violate("P2", "the layers of %s are %v, but without recorded parents they are inferred as %v", in.Volume.Name, told.Found.Layers, res.Found.Layers)
	}
}

// snapshotsFound checks the restored snapshots against those that were taken. A deleted snapshot
// may reappear if no store had learned of the deletion; it must then have its old content. If no
// store had learned of the last snapshot, nothing was written after it, and its layer is the top again.
func (c *checker) snapshotsFound() {
	layers := c.w.meta.volume().Layers
	for _, s := range c.snaps {
		i := slices.IndexFunc(layers, func(l *pb.Layer) bool { return l.Id == s.layer && l.State == pb.LayerState_LAYER_STATE_SNAPSHOT })
		if i >= 0 {
			s.name, s.deleted = layers[i].Name, false
		} else if s.layer == c.w.meta.volume().Top {
			s.deleted = true
		} else if !s.deleted {
			c.w.violate("P2", "snapshot %s of layer %d was lost in a metadata restore: %v", s.name, s.layer, layers)
		}
	}
}
