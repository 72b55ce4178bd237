package placement

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/cairnstore/cairn/proto/ids"
)

// plant returns stores of three sizes, with two stores per host and five hosts per rack.
func plant(n int) []Store {
	var out []Store
	for i := range n {
		out = append(out, Store{ID: ids.StoreID{byte(i >> 8), byte(i), 1}, Host: fmt.Sprintf("h%d", i/2), Domain: fmt.Sprintf("r%d", i/10), Up: true,
			CapacityBytes: []uint64{1, 2, 4}[i%3] * 1024 * gib})
	}
	return out
}

// filled grows many volumes of various sizes in steps, with writers on all hosts, until the stores
// are half full. Usage is updated with a delay, as by heartbeats.
func filled(t *testing.T, stores []Store) (chunks []Placed, sets map[string]bool, volumes int) {
	t.Helper()
	rng := rand.New(rand.NewPCG(1, 2))
	used := make([]uint64, len(stores))
	at := map[ids.StoreID]int{}
	total, half := uint64(0), uint64(0)
	for i, s := range stores {
		at[s.ID], half = i, half+s.CapacityBytes/2
	}
	const chunk = 4 * gib // coarse, so that the test is quick: 1 TiB stores hold 256
	sets = map[string]bool{}
	for ; total < half; volumes++ {
		req := ChunkRequest{Replicas: 3, ChunkBytes: chunk, PreferHost: stores[rng.IntN(len(stores))].Host, MinReady: 1, Stores: slices.Clone(stores)}
		for range 1 + rng.IntN(3) { // the number of growth steps
			req.Seed, req.Count = rng.Uint64(), 1+rng.IntN(4)
			plan, err := PlaceChunks(req)
			if err != nil {
				t.Fatal(err)
			}
			for _, c := range plan.Chunks {
				chunks = append(chunks, Placed{Bytes: chunk, Stores: c})
				domains := map[string]bool{}
				for _, id := range c {
					i := at[id]
					used[i] += chunk
					total += chunk
					domains[stores[i].Domain] = true
					req.Stores[i].Member, req.Stores[i].InSync = true, true
				}
				if len(domains) != 3 {
					t.Fatalf("a chunk is in %d domains", len(domains))
				}
				sorted := slices.SortedFunc(slices.Values(c), func(a, b ids.StoreID) int { return slices.Compare(a[:], b[:]) })
				sets[fmt.Sprint(sorted)] = true
			}
		}
		if volumes%4 == 3 { // a heartbeat
			for i := range stores {
				stores[i].UsedBytes = used[i]
			}
		}
	}
	for i := range stores {
		stores[i].UsedBytes = used[i]
	}
	return chunks, sets, volumes
}

// The fullest store is within 5 % of the mean fill level. A volume's chunks share their stores, so
// there are few replica sets and losing two stores affects few volumes, yet a lost store is rebuilt
// from many others.
func TestPlaceChunksSpreadsEvenly(t *testing.T) {
	stores := plant(60)
	chunks, sets, volumes := filled(t, stores)
	mean, worst := meanFill(stores, false), 0.0
	for _, s := range stores {
		worst = max(worst, fillOf(s)/mean)
	}
	t.Logf("%d volumes, %d chunks, %d sets of replicas; fullest %.3f × mean", volumes, len(chunks), len(sets), worst)
	if worst > 1.05 {
		t.Errorf("the fullest store has %.3f × the mean", worst)
	}
	if len(sets) > 2*volumes {
		t.Errorf("%d sets of replicas for %d volumes", len(sets), volumes)
	}
	sources := map[ids.StoreID]bool{}
	for _, c := range chunks {
		if slices.Contains(c.Stores, stores[0].ID) {
			for _, id := range c.Stores {
				sources[id] = true
			}
		}
	}
	if len(sources) < len(stores)/3 {
		t.Errorf("a store is rebuilt from %d of %d others", len(sources)-1, len(stores)-1)
	}
}
