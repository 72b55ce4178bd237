package store

import (
	"testing"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/wire"
)

func TestVolumesWithinTableRoomFitIntoAHead(t *testing.T) {
	for capacity, size := range map[uint64]uint32{64 << 20: 1 << 20, 1 << 30: 4 << 20, 4 << 30: 16 << 20, 2 << 40: 16 << 20} {
		for _, layers := range []int{wire.FewLayers, wire.MaxLayers} {
			s := &Store{super: super{segBlocks: size / blockBytes}, vols: map[ids.VolumeID]*vol{}}
			s.segs = make([]*segment, s.super.maxSegments())
			marks := make([]layerMark, layers)
			for i := range marks {
				marks[i] = layerMark{id: ids.LayerID(i), into: ids.LayerID(i + 1), distance: 1}
			}
			v := &vol{}
			v.takeLayers(ids.LayerID(layers), marks)
			for id := range TableRoom(capacity) / TableEntries(layers) {
				s.vols[ids.VolumeID(id+1)] = v
			}
			if len(s.vols) == 0 || s.headBlocks() > s.super.segBlocks/2 {
				t.Errorf("%d volumes of %d layers take %d of %d blocks", len(s.vols), layers, s.headBlocks(), s.super.segBlocks)
			}
		}
	}
}
