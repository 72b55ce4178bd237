package driver

import (
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/meta/leader"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

// The model is a cluster of 12 hosts with 8 disks of 8 TB, which 500 volumes of log-normal sizes fill to
// 60 %. Half of the data is imported. The rest is written between 12 rolling reboots, in each of which
// every VM changes its host and a random 5 % of its data follows. Data is placed in units of 1 GiB.
const (
	modelHosts, modelDisks = 12, 8
	modelDiskBytes         = 8e12
	modelVolumes           = 500
	modelReboots           = 12
)

type modelVolume struct {
	id, host, units int
	chunks          []leader.ChunkView
}

type model struct {
	*plan
	t       *testing.T
	rng     *rand.Rand
	volumes []*modelVolume
}

func newModel(t *testing.T) *model {
	pic := cluster(modelHosts)
	s, err := newScene(pic)
	if err != nil {
		t.Fatal(err)
	}
	m := &model{plan: &plan{scene: s, at: map[ids.StoreID]int{}, bytes: math.MaxUint64}, t: t, rng: rand.New(rand.NewPCG(1, 2))}
	for i := range modelHosts * modelDisks {
		host := pic.Hosts[i/modelDisks].Name
		m.at[storeOf(i)] = i
		m.stores = append(m.stores, leader.StoreView{ID: storeOf(i), Host: host, Domain: host, Up: true, CapacityBytes: modelDiskBytes})
	}
	weights, all := make([]float64, modelVolumes), 0.0
	for i := range weights {
		weights[i] = math.Exp(1.3 * m.rng.NormFloat64())
		all += weights[i]
	}
	for i, w := range weights {
		units := w / all * 0.6 * modelHosts * modelDisks * modelDiskBytes / 3 / gib
		m.volumes = append(m.volumes, &modelVolume{id: i + 1, host: i % modelHosts, units: int(units)})
	}
	return m
}

// grow places units of a volume until it has n.
func (m *model) grow(v *modelVolume, n int) {
	var layouts [][]ids.StoreID
	known, stores := map[string]bool{}, slices.Clone(m.stores)
	note := func(layout []ids.StoreID) {
		if key := layoutKey(layout); !known[key] {
			known[key], layouts = true, append(layouts, layout)
		}
		for _, id := range layout {
			stores[m.at[id]].Member, stores[m.at[id]].InSync = true, true
		}
	}
	for _, c := range v.chunks {
		note(c.Stores)
	}
	for len(v.chunks) < n {
		places, err := New().PlaceChunks(leader.ChunkRequest{Volume: ids.VolumeID(v.id), Count: 1, Replicas: 3, ChunkBytes: gib,
			PreferHost: m.pic.Hosts[v.host].Name, Stores: stores, Layouts: layouts})
		if err != nil {
			m.t.Fatal(err)
		}
		c := leader.ChunkView{Volume: uint64(v.id), Index: uint32(len(v.chunks)), Domain: "host", Bytes: gib, Settled: true}
		m.locate(&c, places[0])
		note(places[0])
		for _, id := range places[0] {
			m.stores[m.at[id]].UsedBytes += gib
			stores[m.at[id]].UsedBytes += gib
		}
		v.chunks = append(v.chunks, c)
	}
}

func (m *model) locate(c *leader.ChunkView, layout []ids.StoreID) {
	c.Stores, c.Hosts = layout, nil
	for _, id := range layout {
		c.Hosts = append(c.Hosts, m.stores[m.at[id]].Host)
	}
}

func (m *model) moveVM(v *modelVolume) {
	v.host = (v.host + 1 + m.rng.IntN(modelHosts-1)) % modelHosts
	m.chunks, m.ans, m.rows = map[string]bool{}, &pb.PlaceAnswer{}, nil
	for i, s := range m.stores {
		m.stores[i].Space = leader.StoreSpace{Known: true, Live: s.UsedBytes, Limit: s.CapacityBytes}
	}
	spread := spreadOf(v.chunks)
	for _, c := range v.chunks {
		if m.rng.IntN(20) == 0 {
			m.bring("", v.host, c, spread, &pb.PlaceMove{})
		}
	}
	for _, move := range m.ans.Moves {
		c := &v.chunks[move.Chunk.Index]
		m.locate(c, replacing(c.Stores, ids.StoreID(move.Chunk.From), ids.StoreID(move.Chunk.To)))
	}
}

// TestLongModelOfThreeFailedDisks logs the figures of ADR 100.
func TestLongModelOfThreeFailedDisks(t *testing.T) {
	testenv.Long(t)
	m := newModel(t)
	for _, v := range m.volumes {
		m.grow(v, v.units/2)
	}
	for reboot := 1; reboot <= modelReboots; reboot++ {
		for _, v := range m.volumes {
			m.moveVM(v)
			m.grow(v, v.units/2+v.units/2*reboot/modelReboots)
		}
	}
	layouts, widths := map[string]bool{}, []int{}
	for _, v := range m.volumes {
		stores := map[ids.StoreID]bool{}
		for _, c := range v.chunks {
			layouts[layoutKey(c.Stores)] = true
			for _, id := range c.Stores {
				stores[id] = true
			}
		}
		widths = append(widths, len(stores))
	}
	fills := []float64{}
	for _, s := range m.stores {
		fills = append(fills, 100*fullness(s))
	}
	slices.Sort(widths)
	const disks = modelHosts * modelDisks
	loss := 100 * float64(len(layouts)) / (disks * (disks - 1) * (disks - 2) / 6)
	t.Logf("three failed disks lose data in %.1f %% of the cases; a volume has %d stores (at most %d); stores are %.0f to %.0f %% full",
		loss, widths[len(widths)/2], slices.Max(widths), slices.Min(fills), slices.Max(fills))
	if loss > 10 || slices.Max(fills)-slices.Min(fills) > 10 {
		t.Error("too many layouts, or uneven stores")
	}
}
