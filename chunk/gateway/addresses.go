package gateway

import (
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

// A host may get another address, and a store another host. Each heartbeat names the stores
// that this gateway cannot use, and the answer says where they are. That covers every link:
// to replicas, to the origins of clones and to the snapshots that are being read.

// linked returns all volumes that have links to stores.
func (g *Gateway) linked() []*Volume {
	return slices.Concat(g.Volumes(), g.Shown(), g.withoutExports())
}

// lostStores returns the remote stores that some volume cannot use. A link that is
// connected counts too: another host may have taken over the address.
func (g *Gateway) lostStores() (stores [][]byte) {
	seen := map[ids.StoreID]bool{}
	for _, v := range g.linked() {
		v.mu.Lock()
		for _, p := range v.peers {
			if p == nil || p.local != nil || p.link == nil || p.live && v.engine.Reachable(p.replica) {
				continue
			}
			if id := v.engine.Replica(p.replica).Store; !seen[id] {
				seen[id] = true
				stores = append(stores, id[:])
			}
		}
		v.mu.Unlock()
	}
	return stores
}

// followStores tells every volume where stores are.
func (g *Gateway) followStores(located []*pb.Member) {
	if len(located) == 0 {
		return
	}
	for _, v := range g.linked() {
		v.mu.Lock()
		for _, m := range located {
			if id, err := ids.StoreIDFromBytes(m.Store); err == nil {
				v.engine.SetAddress(id, m.Host, m.DataAddr)
			}
		}
		v.mu.Unlock()
		v.followAddr()
	}
}
