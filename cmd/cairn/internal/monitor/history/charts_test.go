package history

import (
	"bytes"
	"testing"
)

// A percentile is that of the interval's requests, and a host's covers all the volumes that it serves.
func TestPercentilesOfVolumesAndHosts(t *testing.T) {
	l := NewLog()
	take := func(at float64, a, b Histogram) {
		counts := func(host string, h Histogram) Counts {
			return Counts{Host: host, ReadOps: h[100] + h[9000], ReadLatency: h}
		}
		l.Take(at, Sample{Volumes: map[string]Counts{"a": counts("h1", a), "b": counts("h1", b), "c": counts("h2", nil)},
			Hosts: map[string]Space{"h1": {5, 50}, "h2": {7, 70}}})
	}
	take(1000, Histogram{9000: 500}, nil)
	take(1010, Histogram{9000: 500, 100: 90}, Histogram{9000: 10})
	for name, c := range map[string]struct {
		points        []Rate
		reads         float32
		p50, p99, use float32
	}{
		"volume a": {l.Points("a", 1010, 5), 9, 100, 100, 0}, "volume b": {l.Points("b", 1010, 5), 1, 9000, 9000, 0},
		"host h1": {l.HostPoints("h1", 1010, 5), 10, 100, 9000, 5}, "host h2": {l.HostPoints("h2", 1010, 5), 0, 0, 0, 7},
		"the cluster": {l.Points("", 1010, 5), 10, 100, 9000, 0},
	} {
		if len(c.points) != 1 {
			t.Fatalf("%s: %+v", name, c.points)
		}
		if p := c.points[0]; p.Reads != c.reads || p.ReadP50Us != c.p50 || p.ReadP99Us != c.p99 || p.Used != c.use {
			t.Errorf("%s: %+v", name, p)
		}
	}
}

// After a move to another host, higher counters are still new ones.
func TestCountersOfAnotherHostStartAtZero(t *testing.T) {
	if c := (Counts{Host: "h2", ReadOps: 30}).Minus(Counts{Host: "h1", ReadOps: 20}); c.ReadOps != 30 {
		t.Errorf("%d reads", c.ReadOps)
	}
}

func TestChartsOfDisksAndHostsAreSaved(t *testing.T) {
	l, again, file := NewLog(), NewLog(), &bytes.Buffer{}
	for i := range uint64(2) {
		l.Take(float64(1000+10*i), Sample{Disks: map[string]Counts{"s": {WriteOps: 30 * i, Space: Space{1, 2}}}, Hosts: map[string]Space{"h": {1, 2}}})
	}
	if err := l.Save(file); err != nil {
		t.Fatal(err)
	}
	if err := again.Load(file); err != nil {
		t.Fatal(err)
	}
	if disk := again.DiskPoints("s", 1010, 60); len(disk) != 1 || disk[0].Writes != 3 || disk[0].Capacity != 2 || len(again.HostPoints("h", 1010, 60)) != 2 {
		t.Errorf("%+v", disk)
	}
}

func TestTrend(t *testing.T) {
	l, now := NewLog(), int64(1000)
	grow := func(steps int, from Space, each int64) {
		for i := range int64(steps) {
			now += FineStep
			l.Take(float64(now), Sample{Cluster: Space{uint64(int64(from.Used) + i*each), from.Capacity}})
		}
	}
	grow(3, Space{1000, 9000}, 20)
	if trend := l.Trend(now, 600); trend != nil {
		t.Errorf("after 20 s: %+v", trend)
	}
	grow(6, Space{5000, 6000}, 20) // a host has failed
	if trend := l.Trend(now, 600); trend == nil || *trend != (Trend{ObservedSeconds: 70, BytesPerDay: 2 * secondsPerDay, FullInSeconds: 300}) {
		t.Errorf("at 2 bytes a second: %+v", trend)
	}
	grow(10, Space{1000, 9000}, -50)
	if trend := l.Trend(now, 600); trend.BytesPerDay >= 0 || trend.FullInSeconds != 0 {
		t.Errorf("while it shrinks: %+v", trend)
	}
}
