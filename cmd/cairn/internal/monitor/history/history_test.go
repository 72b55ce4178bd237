package history

import (
	"bytes"
	"fmt"
	"testing"
)

// Rates are computed between two samples, also when reattaching a volume has reset its counters.
func TestRates(t *testing.T) {
	l := NewLog()
	c := Counts{ReadOps: 100, ReadBytes: 4096, ReadUs: 500}
	l.Take(1000, Sample{Volumes: map[string]Counts{"v": c}})
	c.ReadOps, c.ReadBytes, c.ReadUs, c.WriteOps = 150, 8192, 1500, 10
	l.Take(1010, Sample{Volumes: map[string]Counts{"v": c, "w": {}}})
	l.Take(1020, Sample{Volumes: map[string]Counts{"v": {WriteOps: 20, WriteUs: 40}}})
	ps := l.Points("v", 1020, 60)
	if len(ps) != 2 || ps[0].Reads != 5 || ps[0].ReadBytes != 409.6 || ps[0].ReadUs != 20 || ps[0].Writes != 1 || ps[1].Writes != 2 || ps[1].Reads != 0 || ps[1].WriteUs != 2 {
		t.Errorf("points: %+v", ps)
	}
	if all := l.Points("", 1020, 15); len(all) != 2 || all[0].Reads != 5 || all[0].ReadUs != 20 {
		t.Errorf("the cluster's: %+v", all)
	}
	if none := l.Points("x", 1020, 60); none == nil || len(none) != 0 {
		t.Errorf("of a volume that is not there: %+v", none)
	}
}

// The log keeps a day at fine resolution and a month at coarse resolution.
func TestRetention(t *testing.T) {
	l := NewLog()
	for i := range 3 * clusterFine {
		l.Take(float64(i*FineStep), Sample{Volumes: map[string]Counts{"v": {WriteOps: uint64(i * 20), WriteUs: uint64(i * 60)}}})
	}
	end := int64(3 * clusterFine * FineStep)
	if fine := l.Points("", end, clusterFine*FineStep); len(fine) != clusterFine {
		t.Errorf("%d fine points", len(fine))
	}
	coarse := l.Points("", end, 30*24*3600)
	if len(coarse) != 3*clusterFine*FineStep/CoarseStep {
		t.Fatalf("%d coarse points", len(coarse))
	}
	if p := coarse[5]; p.Writes != 2 || p.WriteUs != 3 || p.Seconds != CoarseStep {
		t.Errorf("a coarse one is %+v", p)
	}
}

// With more volumes than charts, the cluster's chart still counts all volumes, and a volume that
// becomes busy takes over the chart of an idle one.
func TestManyVolumes(t *testing.T) {
	l := NewLog()
	look := func(at float64, ops func(volume int) uint64) {
		counts := map[string]Counts{}
		for i := range 4 * maxVolumes {
			counts[fmt.Sprint(i)] = Counts{WriteOps: ops(i)}
		}
		l.Take(at, Sample{Volumes: counts})
	}
	for n := range uint64(3) {
		look(float64(1000+10*n), func(int) uint64 { return 10 * n })
	}
	if all := l.Points("", 1020, 5); len(all) != 1 || all[0].Writes != 4*maxVolumes {
		t.Errorf("%d volumes write once a second, and the cluster %+v", 4*maxVolumes, all)
	}
	late := 0
	for l.by[fmt.Sprint(late)] != nil {
		late++
	}
	look(1030, func(i int) uint64 {
		if i == late {
			return 90
		}
		return 20
	})
	if ps := l.Points(fmt.Sprint(late), 1030, 60); len(ps) != 1 || ps[0].Writes != 7 || len(l.by) != maxVolumes {
		t.Errorf("%d charts; of the only busy volume: %+v", len(l.by), ps)
	}
}

// Draining a store is reported like a rebuild.
func TestDrainProgress(t *testing.T) {
	l := NewLog()
	look := func(at int64, leaves bool, live uint64) Rebuild {
		l.Stores(at, []Store{{Host: "h", ID: "s", Leaves: leaves, Live: live}, {Host: "h", ID: "stays", Live: 5}})
		l.Copies(at, nil, func(string) bool { return false })
		return l.Rebuilds()[0]
	}
	if r := look(1000, true, 4000); r.State != "running" || r.LeftBytes != 4000 || r.LeftMs != 0 {
		t.Errorf("at first: %+v", r)
	}
	if r := look(1010, true, 3000); r.Percent != 25 || r.Rate != 100 || r.LeftMs != 30_000 || r.LeftBytes != 3000 {
		t.Errorf("then: %+v", r)
	}
	if r := look(1050, true, 0); r.State != "done" || r.TookMs != 50_000 || r.SaidMs != 40_000 || r.Bytes != 4000 {
		t.Errorf("in the end: %+v", r)
	}
	look(1060, true, 0)
	look(1070, true, 100)
	if r := look(1080, false, 100); r.State != "broken off" || len(l.Rebuilds()) != 2 {
		t.Errorf("a drain that is taken back: %+v", l.Rebuilds())
	}
	look(1090, true, 100)
	if r := look(1100, true, 0); r.State != "done" || r.SaidMs != 0 {
		t.Errorf("over before there was an estimate: %+v", r)
	}
}

// A lost store is reported as a rebuild once its chunks are being rebuilt elsewhere.
func TestLostStoreRebuildProgress(t *testing.T) {
	l := NewLog()
	look := func(at int64, s Store) []Rebuild {
		s.Host, s.ID = "h", "s"
		l.Stores(at, []Store{s})
		return l.Rebuilds()
	}
	if rs := look(990, Store{Lost: true, Live: 4000}); len(rs) != 0 {
		t.Errorf("while it may come back: %+v", rs)
	}
	look(1000, Store{Lost: true, Leaves: true, Live: 4000})
	if r := look(1010, Store{Lost: true, Live: 3000})[0]; !r.Lost || r.State != "running" || r.LeftMs != 30_000 || r.LeftBytes != 3000 {
		t.Errorf("between two of its volumes: %+v", r)
	}
	if r := look(1050, Store{Lost: true})[0]; r.State != "done" || r.TookMs != 50_000 || r.SaidMs != 40_000 {
		t.Errorf("in the end: %+v", r)
	}
	look(1060, Store{Lost: true, Leaves: true, Live: 100})
	if r := look(1070, Store{Live: 5})[0]; r.State != "broken off" {
		t.Errorf("it is back: %+v", r)
	}
}

// A rebuild is reported with an estimate while it runs, and with its estimated and actual duration
// afterwards.
func TestRebuilds(t *testing.T) {
	l, all := NewLog(), func(string) bool { return true }
	c := Copy{Volume: "v", Host: "h", Store: "s", Joining: true, Left: 100, All: 100}
	l.Copies(1000, []Copy{c}, all)
	if r := l.Rebuilds()[0]; r.LeftMs != 0 || r.Percent != 0 || r.State != "running" {
		t.Errorf("at first: %+v", r)
	}
	c.Left, c.Ms, c.Bytes = 75, 10_000, 1<<20
	l.Copies(1010, []Copy{c}, all)
	if r := l.Rebuilds()[0]; r.LeftMs != 30_000 || r.SaidMs != 40_000 || r.Percent != 25 || r.LeftBytes != 3<<20 || r.Rate != 1<<20/10 {
		t.Errorf("then: %+v", r)
	}
	l.Copies(1050, nil, all)
	if r := l.Rebuilds()[0]; r.State != "done" || r.TookMs != 50_000 || r.SaidMs != 40_000 || r.LeftMs != 0 {
		t.Errorf("in the end: %+v", r)
	}
	l.Copies(1060, []Copy{c}, all)
	c.Joining = false
	l.Copies(1070, []Copy{c}, all)
	if rs := l.Rebuilds(); len(rs) != 2 || rs[0].State != "broken off" {
		t.Errorf("another one: %+v", rs)
	}
	for i := range 2 * maxRebuilds {
		l.Copies(int64(2000+i), []Copy{{Volume: "w", Store: string(rune(0x4e00 + i)), Joining: true}}, all)
	}
	if n := len(l.Rebuilds()); n > maxRebuilds {
		t.Errorf("%d are kept", n)
	}
}

// The history survives a restart, and the downtime appears as a gap.
func TestSavedAndLoaded(t *testing.T) {
	l := NewLog()
	for i := range 40 {
		l.Take(float64(1000+10*i), Sample{Volumes: map[string]Counts{"v": {WriteOps: uint64(20 * i)}}})
	}
	l.Copies(1400, []Copy{{Volume: "v", Store: "s", Joining: true}}, func(string) bool { return true })
	var b bytes.Buffer
	if err := l.Save(&b); err != nil {
		t.Fatal(err)
	}
	text, again := b.Bytes(), NewLog()
	if err := again.Load(&b); err != nil {
		t.Fatal(err)
	}
	again.Take(5000, Sample{Volumes: map[string]Counts{"v": {WriteOps: 1e6}}})
	again.Take(5010, Sample{Volumes: map[string]Counts{"v": {WriteOps: 1e6 + 10}}})
	ps := again.Points("v", 5010, 3*3600)
	if fine := again.Points("v", 5010, 3600); len(fine) != 1 || fine[0].Writes != 1 || len(ps) != 1 || ps[0].Writes != 2 {
		t.Errorf("points: %+v, %+v", fine, ps)
	}
	if all := again.Points("", 5010, 24*3600); len(all) != 42 {
		t.Errorf("%d points of the cluster", len(all))
	}
	if rs := again.Rebuilds(); len(rs) != 1 || rs[0].State != "unknown" {
		t.Errorf("rebuilds: %+v", rs)
	}
	if err := NewLog().Load(bytes.NewReader(text[:len(text)/2])); err == nil {
		t.Error("half a file is taken for a whole one")
	}
}

func TestChartAfterClockSteps(t *testing.T) {
	const start, year = 2e9, 365 * secondsPerDay
	l := NewLog()
	for i, wrong := range []int{0, 0, year, year, 0, -year, -year, -year, 0, 0} {
		l.Take(float64(start+i*FineStep+wrong), Sample{Volumes: map[string]Counts{"v": {WriteOps: uint64(i * FineStep)}}})
	}
	points := l.Points("", start+10*FineStep, 3600)
	if len(points) != 5 {
		t.Fatalf("the chart has %d points, want the 5 with the right time: %+v", len(points), points)
	}
	for _, p := range points {
		if p.Seconds <= 0 || p.Writes > 1 {
			t.Errorf("one write per second is shown as %+v", p)
		}
	}
}
