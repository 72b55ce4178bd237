// This file limits the size of heartbeat replies for volumes with very many snapshots.

package leader

import (
	"math/rand/v2"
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
	if total < heartbeatLayers {
		return
	}
	turns := total/heartbeatLayers + 1
	turn := rand.New(rand.NewPCG(uint64(now), 0)).IntN(turns) // not now itself, because heartbeats are periodic
	for i, v := range volumes {
		if len(v.Layers) > wire.FewLayers && i%turns != turn {
			v.Layers = nil
		}
	}
}
