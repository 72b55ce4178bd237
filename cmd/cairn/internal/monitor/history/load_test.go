package history

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
)

// steady returns the counters of a machine that uses a quarter of its CPUs, and only receives.
func steady(seconds uint64) LoadCounts {
	return LoadCounts{&pb.LoadCounters{Pid: 1, UptimeUs: int64(seconds * 1e6), CpuUs: seconds * 1e6, Cpus: 4, MemoryUsedBytes: 3, MemoryBytes: 8,
		Interfaces: []*pb.InterfaceCounters{{Name: "eth0", ReceivedBytes: 100 * seconds}}}, "h"}
}

const (
	steadyCPU     = `,"cpuPercent":25`
	steadyMemory  = `,"memoryUsedBytes":3,"memoryBytes":8`
	steadyNetwork = `,"receivedBytesPerSecond":100,"sentBytesPerSecond":0`
)

func wantLoad(t *testing.T, got []Load, at, seconds int, values string) {
	t.Helper()
	text, err := json.Marshal(got)
	if want := fmt.Sprintf(`[{"at":%d,"seconds":%d%s}]`, at, seconds, values); string(text) != want {
		t.Errorf("%s, %v; want %s", text, err, want)
	}
}

func TestUnknownLoadIsNotZero(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*LoadCounts)
		want   string
	}{
		"steady":          {func(*LoadCounts) {}, steadyCPU + steadyMemory + steadyNetwork},
		"restarted":       {func(c *LoadCounts) { c.Pid++ }, steadyMemory},
		"rebooted":        {func(c *LoadCounts) { c.UptimeUs = 1 }, steadyMemory},
		"migrated":        {func(c *LoadCounts) { c.Host = "other" }, steadyMemory},
		"new interface":   {func(c *LoadCounts) { c.Interfaces[0].Name = "eth1" }, steadyCPU + steadyMemory},
		"reset interface": {func(c *LoadCounts) { c.Interfaces[0].ReceivedBytes = 1 }, steadyCPU + steadyMemory},
		"unreadable":      {func(c *LoadCounts) { c.Cpus, c.MemoryBytes, c.Interfaces = 0, 0, nil }, ""},
	} {
		t.Run(name, func(t *testing.T) {
			l, next := NewLog(), steady(20)
			c.change(&next)
			l.Take(10, Sample{HostLoads: map[string]LoadCounts{"h": steady(10)}})
			l.Take(20, Sample{HostLoads: map[string]LoadCounts{"h": next}})
			wantLoad(t, l.HostLoad("h", 20, 5), 20, 10, c.want)
		})
	}
}

func TestLoadIsMergedAndSaved(t *testing.T) {
	old, vm := NewLog(), &pb.VM{Name: "web", CreatedUnixNs: 1}
	for at := uint64(FineStep); at <= CoarseStep; at += FineStep {
		nat := steady(at)
		nat.Interfaces = nil
		old.Take(float64(at), Sample{HostLoads: map[string]LoadCounts{"h": steady(at)}, VMLoads: map[string]LoadCounts{VMKey(vm): nat}})
	}
	var file bytes.Buffer
	if err := old.Save(&file); err != nil {
		t.Fatal(err)
	}
	fixture, err := os.ReadFile("testdata/history-with-loads.gz")
	if err != nil {
		t.Fatal(err)
	}
	for _, saved := range [][]byte{file.Bytes(), fixture} {
		l := NewLog()
		if err := l.Load(bytes.NewReader(saved)); err != nil {
			t.Fatal(err)
		}
		wantLoad(t, l.HostLoad("h", 300, 86400), 300, 300, steadyCPU+steadyMemory+steadyNetwork)
		wantLoad(t, l.VMLoad(vm, 300, 86400), 300, 300, steadyCPU+steadyMemory)
	}
}

func TestLoadBelongsToOneVMAndTenant(t *testing.T) {
	l, vm := NewLog(), &pb.VM{Name: "web"}
	l.Take(10, Sample{VMLoads: map[string]LoadCounts{VMKey(vm): steady(10)}})
	wantLoad(t, l.VMLoad(vm, 10, 60), 10, 10, steadyMemory)
	for _, other := range []*pb.VM{{Name: "web", CreatedUnixNs: 1}, {Name: "web", TenantChanges: 2}, {Name: "web", Needs: &pb.VMNeeds{Tenant: "acme"}}} {
		if got := l.VMLoad(other, 10, 60); len(got) > 0 {
			t.Errorf("%v has the points %v", other, got)
		}
	}
}

func TestLoadChartsAreBounded(t *testing.T) {
	cs, many := loadCharts{}, map[string]LoadCounts{"first": steady(1)}
	cs.take(many, nil, 10)
	for i := range 2 * maxLoads {
		many[fmt.Sprint(i)] = steady(1)
	}
	cs.take(many, nil, 20)
	cs.take(map[string]LoadCounts{"first": steady(1), "late": steady(1)}, nil, 30)
	if first, late := cs.points("first", 30, 60), cs.points("late", 30, 60); len(cs) != maxLoads || len(first) != 3 || len(late) != 1 {
		t.Errorf("%d charts; the first has %v, the last %v", len(cs), first, late)
	}
	if cs.take(nil, nil, 25+86400); len(cs) != 2 {
		t.Errorf("%d charts are left after a day", len(cs))
	}
}
