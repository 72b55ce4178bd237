package clusterops

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/drive"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// evenReport has three equal hosts, which their disks limit.
func evenReport() *BenchReport {
	r, hosts := &BenchReport{}, []string{"a", "b", "c"}
	for _, h := range hosts {
		r.Disks = append(r.Disks, BenchDisk{Host: h, Store: "0" + h, Kind: drive.SSD, SyncUs: 800, BytesPerSecond: 400 << 20})
		r.Volumes = append(r.Volumes, BenchVolume{Host: h, Replicas: 3, CommitUs: 1100, BytesPerSecond: 350 << 20})
		for _, to := range hosts {
			if to != h {
				r.Links = append(r.Links, BenchLink{From: h, To: to, RoundTripUs: 150, BytesPerSecond: 1000 << 20})
			}
		}
	}
	return r
}

func TestBenchVerdict(t *testing.T) {
	for _, c := range []struct {
		name            string
		change          func(*BenchReport)
		limits, finding string
	}{
		{"even", func(*BenchReport) {}, "disk disk", ""},
		{"one host", func(r *BenchReport) { r.Disks, r.Links, r.Volumes = r.Disks[:1], nil, r.Volumes[:1] }, "disk disk", ""},
		{"slow syncs", func(r *BenchReport) { r.Disks[1].SyncUs = 9000 }, "disk disk", "outlier: store 0b of b is slow: 9.00 ms"},
		{"low rate", func(r *BenchReport) { r.Disks[2].BytesPerSecond = 100 << 20 }, "disk disk", "outlier: store 0c of c is slow"},
		{"another kind", func(r *BenchReport) { r.Disks[1].Kind, r.Disks[1].SyncUs = drive.HDD, 9000 }, "disk disk", ""},
		{"noise", func(r *BenchReport) { r.Links[0].RoundTripUs = 600 }, "network disk", ""},
		{"one bad cable", func(r *BenchReport) {
			for i, l := range r.Links {
				if l.From == "c" || l.To == "c" {
					r.Links[i].RoundTripUs, r.Links[i].BytesPerSecond = 2000, 110<<20
				}
			}
		}, "network network", "outlier: the network is slow between c and a"},
		{"slow class", func(r *BenchReport) {
			r.Disks = append(r.Disks, BenchDisk{Class: state.ClassSlow, Kind: drive.SSD, SyncUs: 9000, BytesPerSecond: 1 << 20})
			r.Links[0].BytesPerSecond = 500 << 20
		}, "disk network", ""},
		{"busy host", func(r *BenchReport) { r.Volumes[0].CommitUs, r.Volumes[0].BytesPerSecond = 5000, 90<<20 }, "cpu cpu", "outlier: volumes are slow on a:"},
		{"lying hard disk", func(r *BenchReport) { r.Disks[0].Kind = drive.HDD }, "disk disk", "suspect: store 0a of a syncs in 0.80 ms, which is too fast for an hdd"},
		{"lying SSD", func(r *BenchReport) { r.Disks[0].SyncUs = 60 }, "disk disk", "suspect: store 0a of a syncs in 0.06 ms"},
		{"SSD without a cache", func(r *BenchReport) { r.Disks[0].Kind, r.Disks[0].SyncUs = drive.DirectSSD, 60 }, "disk disk", ""},
		{"memory", func(r *BenchReport) { r.Disks[0].Kind = drive.Memory }, "disk disk", "suspect: store 0a of a is in memory"},
	} {
		r := evenReport()
		c.change(r)
		r.judge()
		if got := r.Limits[0].By + " " + r.Limits[1].By; got != c.limits {
			t.Errorf("%s: limits %+v, want %s", c.name, r.Limits, c.limits)
		}
		if len(r.Findings) != min(1, len(c.finding)) || c.finding != "" && !strings.HasPrefix(r.Findings[0].Kind+": "+r.Findings[0].Text, c.finding) {
			t.Errorf("%s: findings %+v, want %q", c.name, r.Findings, c.finding)
		}
	}
}

func TestBenchShowsTheLowestMTUOfALink(t *testing.T) {
	r := evenReport()
	r.describe(nil, &Network{Reach: []reachView{{From: "a", To: "b", Alive: true, Packet: 9000}, {From: "a", To: "b", Alive: true, Packet: 1500},
		{From: "a", To: "b", Packet: 1280}, {From: "a", To: "b", Alive: true}}})
	if r.Links[0].MTU != 1500 || r.Links[1].MTU != 0 {
		t.Errorf("%+v", r.Links)
	}
}

func TestBenchPlan(t *testing.T) {
	store := func(id byte, up, retired bool, room uint64) *pb.StoreState {
		return &pb.StoreState{Store: &pb.Store{Id: []byte{id}, Retired: retired}, Up: up, Usage: &pb.StoreUsage{RoomBytes: proto.Uint64(room)}}
	}
	hosts := []*pb.HostState{
		{Host: &pb.Host{Name: "a"}, Up: true, Stores: []*pb.StoreState{store(1, true, false, benchRoom), store(2, false, false, benchRoom),
			store(3, true, true, benchRoom), store(4, true, false, benchRoom-1)}},
		{Host: &pb.Host{Name: "diskless"}, Up: true},
		{Host: &pb.Host{Name: "down"}},
		{Host: &pb.Host{Name: "drained", Drained: true}, Up: true},
	}
	plan, skipped, err := planBench(BenchCluster{EachMs: 5}, hosts)
	const stored = `{"hosts":[{"name":"a","stores":["01"]},{"name":"diskless"}],"eachMs":5}` // later versions must understand it
	if args, _ := json.Marshal(plan); err != nil || string(args) != stored || len(skipped) != 5 {
		t.Errorf("%s, skipped %q: %v", args, skipped, err)
	}
	for name, want := range map[string]status.Kind{"a": status.OK, "diskless": status.Unavailable, "other": status.NotFound} {
		if _, _, err := planBench(BenchCluster{Hosts: []string{name}}, hosts); status.Of(err) != want {
			t.Errorf("--host %s: %v", name, err)
		}
	}
	for i := range maxBenchHosts - 1 {
		hosts = append(hosts, &pb.HostState{Host: &pb.Host{Name: fmt.Sprint(i)}, Up: true})
	}
	if _, _, err := planBench(BenchCluster{}, hosts); status.Of(err) != status.TooBig {
		t.Errorf("too many hosts: %v", err)
	}
}

func TestLargestBenchFitsIntoATask(t *testing.T) {
	r, host := &BenchReport{}, strings.Repeat("h", 16)
	for range maxBenchStores {
		r.Disks = append(r.Disks, BenchDisk{Host: host, Store: strings.Repeat("0", 32), Kind: drive.DirectSSD, SyncUs: 99_999, SyncP99Us: 999_999, BytesPerSecond: 5e9})
	}
	for range maxBenchHosts {
		r.Volumes = append(r.Volumes, BenchVolume{Host: host, Replicas: 3, CommitUs: 99_999, CommitP99Us: 999_999, BytesPerSecond: 5e9})
		for range maxBenchHosts - 1 {
			r.Links = append(r.Links, BenchLink{From: host, To: host, RoundTripUs: 9999, BytesPerSecond: 5e9})
		}
	}
	if result, err := json.Marshal(r); err != nil || len(result) > 64<<10 {
		t.Errorf("%d bytes: %v", len(result), err)
	}
}
