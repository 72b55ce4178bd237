// This file records the use of CPU, memory and network by hosts and VMs.

package history

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"

	"github.com/cairnstore/cairn/proto/pb"
)

const maxLoads = 2000 // hosts with a chart, at 22 KiB each, and as many VMs

// VMKey returns the key of a VM's chart. Another VM of that name, or another tenant, gets a new chart.
func VMKey(vm *pb.VM) string {
	return fmt.Sprint(vm.Name, " ", vm.CreatedUnixNs, " ", vm.TenantChanges, " ", vm.GetNeeds().GetTenant())
}

// LoadCounts are the counters of a host or a VM, and the host that reported them.
type LoadCounts struct {
	*pb.LoadCounters
	Host string
}

// Load is the average use of CPU, memory and network over an interval. Unknown values are nil.
type Load struct {
	_ struct{} `doc:"the use of CPU, memory and network in an interval; unknown values are absent"`

	At         int64    `json:"at" doc:"end of the interval, in Unix seconds"`
	Seconds    float32  `json:"seconds" doc:"length of the interval"`
	CPU        *float32 `json:"cpuPercent,omitempty" doc:"busy share of all CPUs; for a VM, of its vCPUs, which QEMU's own work can take above 100"`
	MemoryUsed *float32 `json:"memoryUsedBytes,omitempty" doc:"memory that is not available; for a VM, the resident memory of its QEMU"`
	Memory     *float32 `json:"memoryBytes,omitempty" doc:"memory of the machine, or of the guest"`
	Received   *float32 `json:"receivedBytesPerSecond,omitempty" doc:"incoming traffic of the physical interfaces, or of a VM's bridged NICs"`
	Sent       *float32 `json:"sentBytesPerSecond,omitempty" doc:"outgoing traffic, likewise"`
}

// loadPoint is a Load as it is kept and saved.
type loadPoint struct {
	At      int64
	Seconds float32
	Values  [5]float32 // NaN if unknown
}

// The indexes of loadPoint.Values.
const (
	cpuPercent = iota
	memoryUsed
	memoryTotal
	received
	sent
)

var unknown = float32(math.NaN())

func known(v float32) *float32 {
	if math.IsNaN(float64(v)) {
		return nil
	}
	return &v
}

func (p loadPoint) end() int64 { return p.At }

// merge averages each value over the time for which it is known.
func (loadPoint) merge(points []loadPoint) (out loadPoint) {
	var seconds [len(out.Values)]float32
	for _, p := range points {
		out.At, out.Seconds = p.At, out.Seconds+p.Seconds
		for i, v := range p.Values {
			if known(v) != nil {
				out.Values[i], seconds[i] = out.Values[i]+v*p.Seconds, seconds[i]+p.Seconds
			}
		}
	}
	for i, s := range seconds {
		out.Values[i] /= s // NaN if it was never known
	}
	return out
}

// pointSince returns the load since an earlier sample, which may be missing. Rates are unknown across a
// restart or a migration.
func (c LoadCounts) pointSince(was LoadCounts, at int64) loadPoint {
	p := loadPoint{at, FineStep, [...]float32{unknown, unknown, unknown, unknown, unknown}}
	if c.MemoryBytes > 0 {
		p.Values[memoryUsed], p.Values[memoryTotal] = float32(c.MemoryUsedBytes), float32(c.MemoryBytes)
	}
	if was.LoadCounters == nil || c.Host != was.Host || c.Pid != was.Pid || c.UptimeUs <= was.UptimeUs {
		return p
	}
	p.Seconds = float32(c.UptimeUs-was.UptimeUs) / 1e6
	if c.Cpus > 0 && was.Cpus > 0 && c.CpuUs >= was.CpuUs {
		p.Values[cpuPercent] = float32(c.CpuUs-was.CpuUs) / 1e4 / p.Seconds / float32(c.Cpus)
	}
	var in, out uint64
	for _, now := range c.Interfaces {
		i := slices.IndexFunc(was.Interfaces, func(old *pb.InterfaceCounters) bool {
			return old.Name == now.Name && old.ReceivedBytes <= now.ReceivedBytes && old.SentBytes <= now.SentBytes
		})
		if i < 0 { // it is new, or its counters were reset
			return p
		}
		in, out = in+now.ReceivedBytes-was.Interfaces[i].ReceivedBytes, out+now.SentBytes-was.Interfaces[i].SentBytes
	}
	if len(c.Interfaces) > 0 {
		p.Values[received], p.Values[sent] = float32(in)/p.Seconds, float32(out)/p.Seconds
	}
	return p
}

// loadCharts are the charts of hosts or of VMs. Each is busy for as long as it gets samples.
type loadCharts map[string]*series[loadPoint]

// take adds a sample. A chart without samples goes after a day, or sooner if a new one needs its place.
func (cs loadCharts) take(counts, before map[string]LoadCounts, now int64) {
	maps.DeleteFunc(cs, func(_ string, s *series[loadPoint]) bool { return now-s.busy > volumeMany*CoarseStep })
	stopped := slices.DeleteFunc(slices.Collect(maps.Keys(cs)), func(key string) bool { return counts[key].LoadCounters != nil })
	slices.SortFunc(stopped, func(a, b string) int { return cmp.Compare(cs[a].busy, cs[b].busy) })
	for key, c := range counts {
		if cs[key] == nil {
			if len(cs) >= maxLoads {
				if len(stopped) == 0 {
					continue
				}
				delete(cs, stopped[0])
				stopped = stopped[1:]
			}
			cs[key] = newSeries[loadPoint]()
		}
		cs[key].add(c.pointSince(before[key], now))
		cs[key].busy = now
	}
}

func (cs loadCharts) points(key string, now, seconds int64) []Load {
	out := []Load{}
	if s := cs[key]; s != nil {
		for _, p := range s.points(now, seconds) {
			v := p.Values
			out = append(out, Load{At: p.At, Seconds: p.Seconds, CPU: known(v[cpuPercent]), MemoryUsed: known(v[memoryUsed]), Memory: known(v[memoryTotal]), Received: known(v[received]), Sent: known(v[sent])})
		}
	}
	return out
}

// HostLoad returns the points of the last seconds for a host's machine.
func (l *Log) HostLoad(host string, now, seconds int64) []Load {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.hostLoads.points(host, now, seconds)
}

// VMLoad returns the points of the last seconds for a VM.
func (l *Log) VMLoad(vm *pb.VM, now, seconds int64) []Load {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.vmLoads.points(VMKey(vm), now, seconds)
}
