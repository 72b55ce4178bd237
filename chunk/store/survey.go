package store

import (
	"math"
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/wire"
)

// This file supports surveys, which rebuild a volume's metadata after a restore from a backup that
// lacks later layers and chunks. For this purpose a store keeps two facts that it does not need
// itself: the parent of each layer (layers.go), and the index of each chunk in its volume.
//
// The index is stored as a label: one page of tombstones whose version is the index + 1, in chunk
// ID + labelBase, in a layer that is never dropped. Recovery, checkpoints and compaction treat a
// label like any other tombstones. So do older releases, which would mistake a new kind of record
// for damage. (A table in each segment head would grow to megabytes.) A label stays valid when its
// chunk is dropped, and is deleted with the volume.
const (
	labelBase  = ids.ChunkID(1) << 63
	labelLayer = ids.LayerID(math.MaxUint32)
)

// Limits of one page of a survey, which must fit into a reply of 4 MiB.
const (
	surveyChunks = 256
	surveyLayers = 32_768 // in all its chunks; the last chunk may exceed it
)

// label stores the chunk index that a change carries, if it is the first change to a layer of its
// chunk.
func (s *Store) label(v *vol, q *wire.Request) error {
	if q.Durable == 0 || v.chunk(q.Chunk, q.Layer, false) != nil || v.chunk(q.Chunk|labelBase, labelLayer, false) != nil {
		return nil
	}
	return s.appendRun(v.chunk(q.Chunk|labelBase, labelLayer, true), run{kind: kindZero, n: pageBlocks, version: q.Durable})
}

// unlabelled returns v.order without the labels.
func (v *vol) unlabelled() []*chunk {
	n, _ := slices.BinarySearchFunc(v.order, chunkKey{labelBase, 0}, (*chunk).compare)
	return v.order[:n]
}

// Survey reports what the store holds of a volume, including one page of its chunks with IDs above
// after. It returns nil if the volume is unknown. A chunk without layers is one that the store
// remembers having dropped. Survey reads all index pages of these chunks, and is meant for a volume
// that is not being written.
func (s *Store) Survey(id ids.VolumeID, after ids.ChunkID) (*pb.StoreSurvey, error) {
	out, chunks := s.beginSurvey(id, after)
	layers := 0
	for _, c := range chunks {
		if layers >= surveyLayers {
			out.More = true
			break
		}
		found, err := s.surveyChunk(id, c)
		if err != nil {
			return nil, err
		}
		out.Chunks, layers = append(out.Chunks, found), layers+len(found.Layers)
	}
	return out, nil
}

func (s *Store) beginSurvey(id ids.VolumeID, after ids.ChunkID) (*pb.StoreSurvey, []ids.ChunkID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	v := s.vols[id]
	if v == nil || s.drops[dropKey{id, 0}] > 0 { // an older segment head can bring a dropped volume back into vols
		return nil, nil
	}
	out := &pb.StoreSurvey{Durable: uint64(v.durable)}
	if v.hasLayers() {
		out.Layers = &pb.VolumeLayers{VolumeId: uint64(id), Last: uint32(v.lastLayer)}
		for _, m := range v.marks {
			out.Layers.Layers = append(out.Layers.Layers, &pb.LayerRef{Id: uint32(m.id), Merging: m.into != 0, Into: uint32(m.into), ParentDistance: m.distance})
		}
	}
	var chunks []ids.ChunkID
	for _, c := range v.unlabelled() {
		chunks = append(chunks, c.id)
	}
	for k := range s.drops {
		if k.volume == id && !s.back[k] {
			chunks = append(chunks, k.chunk)
		}
	}
	chunks = slices.DeleteFunc(chunks, func(c ids.ChunkID) bool { return c <= after })
	slices.Sort(chunks)
	chunks = slices.Compact(chunks)
	out.More = len(chunks) > surveyChunks
	return out, chunks[:min(len(chunks), surveyChunks)]
}

// SurveyBlocks returns the version of each block in one layer of a chunk, up to the last one that was
// written. That is at most 2 MiB.
func (s *Store) SurveyBlocks(id ids.VolumeID, c ids.ChunkID, layer ids.LayerID) (versions []uint64, err error) {
	_, err = s.surveyLayer(id, c, layer, func(e wire.Entry) {
		versions = append(versions, make([]uint64, int(e.Block)+1-len(versions))...)
		versions[e.Block] = uint64(e.Version)
	})
	return versions, err
}

// surveyLayer calls f for each entry of a layer, and reports whether the store has it. It holds the lock for only
// that, because other volumes are in use.
func (s *Store) surveyLayer(id ids.VolumeID, c ids.ChunkID, layer ids.LayerID, f func(wire.Entry)) (found bool, err error) {
	err = s.waitForPages(func() { s.idx.want(s.chunkOf(id, c, layer), 0, maxChunkBlocks) }, func() (err error) {
		if ch := s.chunkOf(id, c, layer); ch != nil {
			found, err = s.eachEntry(ch, 0, maxChunkBlocks, 0, func(e wire.Entry) bool { f(e); return true })
		}
		return err
	})
	return found, err
}

func (s *Store) surveyChunk(id ids.VolumeID, c ids.ChunkID) (*pb.ChunkSurvey, error) {
	out := &pb.ChunkSurvey{Id: uint64(c)}
	_, err := s.surveyLayer(id, c|labelBase, labelLayer, func(e wire.Entry) {
		if e.Block == 0 && e.Kind == wire.EntryZero {
			out.Index = new(uint32(e.Version - 1))
		}
	})
	if err != nil {
		return nil, err
	}
	for _, layer := range s.layersOf(id, c) {
		l := &pb.LayerSurvey{Id: uint32(layer)}
		found, err := s.surveyLayer(id, c, layer, func(e wire.Entry) {
			if l.Entries == 0 || uint64(e.Version) < l.Oldest {
				l.Oldest = uint64(e.Version)
			}
			l.Entries, l.Digest, l.Newest = l.Entries+1, l.Digest+wire.EntryDigest(e), max(l.Newest, uint64(e.Version))
		})
		if err != nil {
			return nil, err
		} else if found {
			out.Layers = append(out.Layers, l)
		}
	}
	return out, nil
}

func (s *Store) layersOf(id ids.VolumeID, c ids.ChunkID) (layers []ids.LayerID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if v := s.vols[id]; v != nil {
		for _, ch := range v.layers(c) {
			layers = append(layers, ch.layer)
		}
	}
	return layers
}

// LastChunk returns the highest chunk ID that the store holds of a volume, or 0.
func (s *Store) LastChunk(id ids.VolumeID) ids.ChunkID {
	s.mu.Lock()
	defer s.mu.Unlock()
	if v := s.vols[id]; v != nil {
		if chunks := v.unlabelled(); len(chunks) > 0 {
			return chunks[len(chunks)-1].id
		}
	}
	return 0
}
