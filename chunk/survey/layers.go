// This file reconstructs a volume's tree of layers and its snapshots.

package survey

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

// RecoveredName names a snapshot that neither the backup nor a record has.
func RecoveredName(layer uint32) string { return fmt.Sprint("recovered-", layer) }

// layer is a layer that still exists.
type layer struct {
	id             uint32
	backup         *pb.Layer // nil if it was created after the backup
	into           uint32    // merge target; 0 if not being merged
	distance       uint32    // to its parent, as in pb.LayerRef; 0 if no store knows it
	oldest, newest ids.Version
	parent         *layer // nil for the root
}

// backupLayers returns the layers in the backup, including the implicit initial layer.
func (s *survey) backupLayers() []*pb.Layer {
	if v := s.Volume; len(v.Layers) == 0 {
		return []*pb.Layer{{Id: v.Top, State: pb.LayerState_LAYER_STATE_OPEN, CreatedUnixNs: v.CreatedUnixNs}}
	}
	return s.Volume.Layers
}

func (s *survey) backupLayer(id uint32) *pb.Layer {
	for _, l := range s.backupLayers() {
		if l.Id == id {
			return l
		}
	}
	return nil
}

func lists(list *pb.VolumeLayers, id uint32) bool {
	return slices.ContainsFunc(list.GetLayers(), func(l *pb.LayerRef) bool { return l.Id == id })
}

// deleted reports whether the backup or any store knows that a layer was deleted. IDs are never
// reused, so one source is enough.
func (s *survey) deleted(id uint32) bool {
	return id <= s.Volume.LastLayer && s.backupLayer(id) == nil || slices.ContainsFunc(s.Stores, func(st *Store) bool {
		list := st.Has.GetLayers()
		return list != nil && id <= list.Last && !lists(list, id)
	})
}

// findLayers collects every layer that the backup or a store lists, or for which a store has data,
// unless it was deleted.
func (s *survey) findLayers() {
	s.layers = map[uint32]*layer{}
	get := func(id uint32) *layer {
		if s.layers[id] == nil {
			s.layers[id] = &layer{id: id, backup: s.backupLayer(id)}
		}
		s.Found.LastLayer = max(s.Found.LastLayer, id)
		return s.layers[id]
	}
	for _, l := range s.backupLayers() {
		get(l.Id)
	}
	for _, st := range s.Stores {
		s.Found.LastLayer = max(s.Found.LastLayer, st.Has.GetLayers().GetLast())
		for _, ref := range st.Has.GetLayers().GetLayers() {
			l := get(ref.Id)
			l.into, l.distance = max(l.into, ref.Into), max(l.distance, ref.ParentDistance) // neither ever decreases
		}
		for _, c := range st.Has.GetChunks() {
			for _, held := range c.Layers {
				if l := get(held.Id); held.Entries > 0 {
					l.oldest, l.newest = min(cmp.Or(l.oldest, ids.MaxVersion), ids.Version(held.Oldest)), max(l.newest, ids.Version(held.Newest))
				}
			}
		}
	}
	maps.DeleteFunc(s.layers, func(id uint32, _ *layer) bool { return s.deleted(id) })
}

// sorted lists the layers by ascending ID: the root first, the top last.
func (s *survey) sorted() []*layer {
	return slices.SortedFunc(maps.Values(s.layers), func(a, b *layer) int { return cmp.Compare(a.id, b.id) })
}

// findParents arranges the layers in a tree.
func (s *survey) findParents() error {
	all := s.sorted()
	if len(all) == 0 {
		return s.refuse("its stores and the backup have no layer in common: restore a newer backup")
	}
	for id := range s.Parents {
		if l := s.layers[id]; l == nil || l == all[0] {
			return s.refuse("it has no layer %d that needs a parent: correct --parent", id)
		}
	}
	for i, l := range all[1:] {
		may := s.possibleParents(l, all[:i+1])
		if id, given := s.Parents[l.id]; given {
			if !slices.Contains(may, s.layers[id]) {
				return s.refuse("layer %d cannot be the parent of layer %d: correct --parent", id, l.id)
			}
			may = []*layer{s.layers[id]}
		}
		if len(may) != 1 {
			return s.ambiguous(l, may)
		}
		l.parent = may[0]
	}
	return nil
}

// possibleParents lists the layers that may be the parent of l, newest first. A snapshot adds a
// layer above the top, and a rollback adds one above any snapshot. Stores written by release
// 978e5665 do not record which of the two happened.
func (s *survey) possibleParents(l *layer, below []*layer) (may []*layer) {
	for b := l.backup; b.GetHasParent(); b = s.backupLayer(b.Parent) { // missing layers in between were merged
		if p := s.layers[b.Parent]; p != nil {
			return []*layer{p}
		}
	}
	if p := s.layers[l.id-l.distance]; p != nil && p.id < l.id {
		return []*layer{p}
	}
	for _, p := range slices.Backward(below) {
		if p.into != l.id && s.layers[p.into] != nil && p.into != 0 { // its only child is another layer
			continue
		}
		if may = append(may, p); s.isAncestor(p, l) {
			break
		}
	}
	return may
}

// isAncestor reports whether it is certain that l reads through the older layer p.
func (s *survey) isAncestor(p, l *layer) bool {
	// While stores recorded no parents, a rollback dropped the top layer in the command that created the next one.
	followed := p.id+1 == l.id || p.id == s.Volume.Top && l.id == s.Volume.LastLayer+1
	if p.into == l.id || followed && slices.ContainsFunc(s.Stores, func(st *Store) bool { return lists(st.Has.GetLayers(), l.id) }) {
		return true
	}
	// A rollback needs a detached volume, so all writes of one epoch are on one branch.
	if p.newest != 0 && p.newest.Epoch() == l.oldest.Epoch() {
		return true
	}
	// So are all writes up to the backup's epoch, if the backup has only one branch.
	early := func(x *layer) bool { return x.backup != nil || x.oldest != 0 && x.oldest.Epoch() <= s.BackupEpoch }
	backup := s.backupLayers()
	for i, b := range backup[1:] {
		if b.Parent != backup[i].Id {
			return false
		}
	}
	return early(p) && early(l)
}

func (s *survey) ambiguous(l *layer, may []*layer) error {
	if len(may) == 0 {
		return s.refuse("its stores contradict each other about the parent of layer %d: restore a newer backup", l.id)
	}
	var choices []string
	for _, p := range may[1:] {
		choices = append(choices, fmt.Sprintf("--parent %d=%d if it was rolled back to %s", l.id, p.id, describe(p)))
	}
	return s.refuse("its stores do not show whether it was rolled back after the backup; trust it with --parent %d=%d if it continued from %s, or %s",
		l.id, may[0].id, describe(may[0]), strings.Join(choices, ", or "))
}

func describe(l *layer) string {
	if name := l.backup.GetName(); name != "" {
		return "snapshot " + name
	}
	return fmt.Sprintf("a snapshot taken after the backup (layer %d)", l.id)
}

// nameLayers sets each layer's state and name. A layer that may be a snapshot is kept as one.
func (s *survey) nameLayers() {
	all := s.sorted()
	for p := all[len(all)-1].parent; p != nil; p = p.parent { // a rollback to a larger snapshot
		s.Found.SizeBytes = max(s.Found.SizeBytes, p.backup.GetSizeBytes())
	}
	if size := s.Found.SizeBytes; size > s.Volume.SizeBytes {
		s.note("it has grown after the backup: its size is now %s", ids.FormatSize(size))
	}
	for i, l := range all {
		out := &pb.Layer{Id: l.id}
		if l.backup != nil {
			out = proto.CloneOf(l.backup)
		}
		if out.HasParent, out.Parent = l.parent != nil, 0; out.HasParent {
			out.Parent = l.parent.id
		}
		switch {
		case i == len(all)-1:
			out.State, out.Name = pb.LayerState_LAYER_STATE_OPEN, ""
		case l.into != 0 || out.State == pb.LayerState_LAYER_STATE_DELETED:
			out.State, out.Name = pb.LayerState_LAYER_STATE_DELETED, ""
		case out.State != pb.LayerState_LAYER_STATE_SNAPSHOT:
			out.State, out.Name, out.CreatedUnixNs = pb.LayerState_LAYER_STATE_SNAPSHOT, s.freeName(l.id), 0
			out.SizeBytes, out.OverCut = s.Found.SizeBytes, s.Volume.ShrunkFrom > s.Found.SizeBytes
			s.note("a snapshot that was taken after the backup is kept as %s", ids.SnapshotName(s.Volume.Name, out.Name))
		}
		s.Found.Layers = append(s.Found.Layers, out)
	}
	for _, b := range s.backupLayers() {
		if b.Name != "" && !slices.ContainsFunc(s.Found.Layers, func(l *pb.Layer) bool { return l.Name == b.Name }) {
			s.note("snapshot %s was deleted after the backup", b.Name)
		}
	}
	if slices.EqualFunc(s.Found.Layers, s.backupLayers(), func(a, b *pb.Layer) bool { return proto.Equal(a, b) }) {
		s.Found.Layers = nil
	}
}

func (s *survey) freeName(id uint32) string {
	name := RecoveredName(id)
	for slices.ContainsFunc(s.Volume.Layers, func(l *pb.Layer) bool { return l.Name == name }) {
		name += "a"
	}
	return name
}
