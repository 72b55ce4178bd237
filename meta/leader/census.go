// This file computes the cluster-wide counts that the leader exports as metrics.

package leader

import (
	"cmp"
	"sync"
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// Census summarizes the cluster as the leader sees it.
type Census struct {
	Volumes, Deleted, Attached              int
	Health                                  map[string]int // volumes by health state
	Degraded                                int            // volumes that unexpectedly lack a replica (pb.VolumeHealth)
	LastCopy                                int            // degraded volumes with at most one replica left
	Unserved                                int            // attached on a host that does not serve them
	HostsUp, HostsDown, StoresOK, StoresBad int
	HostsAway                               int // down, and in maintenance
	UsedBytes, CapacityBytes                uint64
	FillBytesPerSecond                      float64 // recent rate; negative if the pool is emptying
	Pool                                    *pb.Pool
	VMs                                     map[string]int // VMs by state

	Policies    *pb.PolicyReport
	Protections []*pb.ProtectionStatus
}

// lastCensus caches a census, because taking one reads every volume.
type lastCensus struct {
	mu   sync.Mutex // guards both below
	at   time.Duration
	last *Census
}

// A census is cached for censusAgePerVolume times the number of volumes, up to censusAge.
const (
	censusAge          = 20 * time.Second
	censusAgePerVolume = time.Millisecond
)

// Census counts volumes, hosts, stores and VMs. In a large cluster the result may be 20 s old.
func (t *Term) Census(now time.Duration) (*Census, error) {
	k := &t.census
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.last != nil && now-k.at < min(censusAge, time.Duration(k.last.Volumes+k.last.Deleted)*censusAgePerVolume) {
		return k.last, nil
	}
	c := &Census{VMs: map[string]int{}, Health: map[string]int{}}
	var early error
	err := t.cfg.State.Read(func(kv state.KV) {
		var a *Assessor
		if a, early = t.Assessor(kv, now); early != nil {
			return
		}
		if c.Policies, c.Protections, early = t.Protection(kv, "", nil, now); early != nil {
			return
		}
		c.Pool = state.PoolOf(kv)
		for _, h := range t.Hosts(kv, now) {
			c.countHost(h)
		}
		for _, vm := range state.VMs(kv) {
			c.VMs[vmState(vm)]++
		}
		state.EachVolume(kv, func(v *pb.Volume) {
			if v.DeletedUnixNs > 0 {
				c.Deleted++
				return
			}
			c.count(v, a.Health(kv, v))
		})
	})
	if err = cmp.Or(err, early); err != nil {
		return nil, err
	}
	k.at, k.last = now, c
	return c, nil
}

// VMDoes lists the keys of Census.VMs.
var VMDoes = []string{"running", "paused", "stopped", "crashed", "starting", "queued", "moving"}

// vmState returns a VM's state according to the metadata.
func vmState(vm *pb.VM) string {
	switch q := vm.GetQueue(); {
	case q.GetCrashedOn() != "":
		return "crashed"
	case q.GetStep() == state.StepQueued, q.GetStep() == state.StepStarting:
		return q.Step
	case q.GetStep() != "":
		return "moving"
	}
	return vm.Desired
}

// count adds a volume with its health.
func (c *Census) count(v *pb.Volume, h *pb.VolumeHealth) {
	c.Volumes++
	c.Health[h.State]++
	if v.HolderSession != "" {
		c.Attached++
	}
	if h.Cause == pb.VolumeHealth_UNSERVED {
		c.Unserved++
	}
	if h.Expected {
		return
	}
	lacks := h.ReplicasLeft < v.Replicas
	if lacks || h.State == state.Degraded {
		c.Degraded++
	}
	if lacks && h.ReplicasLeft <= 1 {
		c.LastCopy++
	}
}

func (c *Census) countHost(h *pb.HostState) {
	switch {
	case h.Up:
		c.HostsUp++
	case state.Away(h.Host):
		c.HostsAway++
	default:
		c.HostsDown++
	}
	for _, st := range h.Stores {
		switch {
		case st.Store.Retired:
			continue
		case st.Up:
			c.StoresOK++
		default:
			c.StoresBad++
			continue // its space cannot be used
		}
		if st.Usage == nil {
			continue // no usage has been reported to this leader; do not count the store as empty
		}
		c.CapacityBytes += st.Store.CapacityBytes
		c.UsedBytes += st.Usage.LiveBytes // the capacity is that for live data; compaction reclaims the rest
		if st.WatchedMs >= time.Minute.Milliseconds() {
			c.FillBytesPerSecond += st.FillBytesPerSecond
		}
	}
}

// SecondsToFull returns the time until the pool is full at the recent rate, or a negative number if
// it is not filling.
func (c *Census) SecondsToFull() float64 {
	if c.FillBytesPerSecond <= 0 {
		return -1
	}
	return float64(c.CapacityBytes-min(c.UsedBytes, c.CapacityBytes)) / c.FillBytesPerSecond
}
