package placement

import (
	"fmt"
	"slices"
	"testing"

	"github.com/cairnstore/cairn/proto/ids"
)

// Store n is on host n/4. The volume has a layout on the hosts 0, 1 and 2, and another on 1, 2 and 3.
func TestPlaceChunksReusesASuitableLayout(t *testing.T) {
	near, far := []ids.StoreID{{1}, {5}, {9}}, []ids.StoreID{{6}, {10}, {13}}
	for _, c := range []struct {
		name   string
		change func(*ChunkRequest)
		want   []ids.StoreID // nil: a new layout, with store 1 unless that is unsuitable
	}{
		{"the local one", func(*ChunkRequest) {}, near},
		{"on another host", func(r *ChunkRequest) { r.PreferHost = "h3" }, far},
		{"the emptier one", func(r *ChunkRequest) { r.PreferHost, r.Stores[5].UsedBytes = "", 1<<30 }, far},
		{"a store is down", func(r *ChunkRequest) { r.Stores[5].Up = false }, nil},
		{"out of sync", func(r *ChunkRequest) { r.Stores[5].InSync = false }, nil},
		{"drained", func(r *ChunkRequest) { r.Stores[5].Drained = true }, nil},
		{"slow", func(r *ChunkRequest) { r.Stores[5].Slow = true }, nil},
		{"much fuller", func(r *ChunkRequest) { r.Stores[5].UsedBytes = 1 << 38 }, nil},
	} {
		for seed := range uint64(50) {
			req := ChunkRequest{Seed: seed, Count: 1, Replicas: 3, ChunkBytes: 1 << 20, PreferHost: "h0", Layouts: [][]ids.StoreID{near, far, {{2}, {7}}}}
			for n := range 16 {
				id := ids.StoreID{byte(n)}
				member := slices.Contains(near, id) || slices.Contains(far, id)
				req.Stores = append(req.Stores, Store{ID: id, Host: fmt.Sprint("h", n/4), Up: true, Member: member, InSync: member, CapacityBytes: 1 << 40})
			}
			c.change(&req)
			plan, err := PlaceChunks(req)
			if err != nil {
				t.Fatal(err)
			}
			got := slices.SortedFunc(slices.Values(plan.Chunks[0]), func(a, b ids.StoreID) int { return slices.Compare(a[:], b[:]) })
			if c.want != nil && !slices.Equal(got, c.want) || c.want == nil && (got[0] != near[0] || slices.Contains(got, near[1])) {
				t.Fatalf("%s: seed %d chooses %v", c.name, seed, got)
			}
		}
	}
}
