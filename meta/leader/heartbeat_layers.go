package leader

import (
	"time"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/wire"
)

// heartbeatLayers is about how many layers of long lists one reply to a heartbeat carries: 1 MiB.
const heartbeatLayers = 16_384

// thinLayers keeps a reply small on a host whose volumes have very many snapshots, by removing the
// long lists of layers from most of them. A gateway learns of changes from its watch, and needs the
// heartbeat only for one that it has missed, so it is enough that each list has its turn.
func thinLayers(volumes []*pb.Volume, now time.Duration) {
	total := 0
	for _, v := range volumes {
		if len(v.Layers) > wire.FewLayers {
			total += len(v.Layers)
		}
	}
	turns := uint64(total/heartbeatLayers + 1)
	turn := uint64(now) * 0x9e3779b97f4a7c15 >> 32 // scrambled, because heartbeats are periodic
	for i, v := range volumes {
		if len(v.Layers) > wire.FewLayers && (uint64(i)+turn)%turns != 0 {
			v.Layers = nil
		}
	}
}
