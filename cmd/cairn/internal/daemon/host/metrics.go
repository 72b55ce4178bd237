package host

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/metrics"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/nbd"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/vmhook/machine"
)

// hostMetrics collects the host's Prometheus metrics for stores, volumes, NICs and VMs.
func hostMetrics(h *Host) metrics.Collect {
	return func(emit func(prometheus.Metric)) {
		for _, s := range h.stores {
			u, reported, id := s.Usage(), h.usageOf(s), s.ID().Short()
			emit(metrics.StoreCapacity.Of(float64(u.CapacityBytes), id))
			emit(metrics.StoreUsed.Of(float64(u.UsedBytes), id))
			emit(metrics.StoreLive.Of(float64(u.LiveBytes), id))
			emit(metrics.StoreRoom.Of(float64(reported.GetRoomBytes()), id))
			emit(metrics.StoreOK.Of(metrics.Yes(reported.Condition == pb.StoreUsage_OK), id))
			emit(metrics.StoreHung.Of(metrics.Yes(reported.Condition == pb.StoreUsage_HUNG), id))
			emit(metrics.StoreSlow.Of(metrics.Yes(reported.SlowIo), id))
			emit(metrics.StoreOldest.Of(s.OldestOperation().Seconds(), id))
			s.diskMetrics(emit)
			for f, v := range map[metrics.Family]float64{
				metrics.StoreOccupied: float64(u.OccupiedBytes), metrics.StoreRatio: ratioOf(u), metrics.StoreSaved: float64(reported.SavedBytes),
				metrics.StoreMissing: float64(reported.MissingBytes), metrics.StoreBacklog: float64(u.BacklogBytes), metrics.StoreHeld: float64(u.HeldBytes),
				metrics.StoreFull: float64(u.OccupiedBytes) / float64(u.CapacityBytes), metrics.StoreLog: float64(u.LogBytes), metrics.StoreCopied: float64(u.CopiedBytes), metrics.StoreAmp: u.WriteAmplification(),
				metrics.StoreDebt: float64(u.DebtBytes), metrics.StoreFree: float64(u.FreeSegments), metrics.StoreSums: float64(s.checksumErrors()), metrics.StoreBad: float64(len(s.BadBlocks())),
				metrics.StoreScrubAge: s.ScrubAge().Seconds(), metrics.StoreIndex: float64(u.IndexBytes), metrics.StoreMisses: float64(u.IndexMisses), metrics.StoreLag: float64(u.CheckpointLag),
				metrics.StoreIndexDisk: float64(u.IndexDiskBytes), metrics.StoreIndexWritten: float64(u.IndexWrittenBytes)} {
				emit(f.Of(v, id))
			}
		}
		for _, u := range h.hungUnopened() {
			id := ids.StoreID(u.Store).Short()
			emit(metrics.StoreHung.Of(1, id))
			emit(metrics.DiskInfo.Of(1, id, u.Disk.Path, u.Disk.Model, u.Disk.Serial))
		}
		if c := h.disks.readCache; c != nil {
			capacity, hits, misses := c.Usage()
			emit(metrics.ReadCacheCapacity.Of(float64(capacity)))
			emit(metrics.ReadCacheHits.Of(float64(hits)))
			emit(metrics.ReadCacheMisses.Of(float64(misses)))
		}
		h.nicMetrics(emit)
		size, hits, fetched := h.gw.CacheBytes()
		emit(metrics.CacheSize.Of(float64(size)))
		emit(metrics.CacheHits.Of(float64(hits)))
		emit(metrics.CacheFetched.Of(float64(fetched)))
		for _, v := range h.gw.Volumes() {
			name, in := v.Name(), v.Info()
			good, members := inSync(in)
			emit(metrics.VolServing.Of(metrics.Yes(in.State == volume.Serving && in.Why == ""), name))
			emit(metrics.VolInSync.Of(float64(good), name))
			emit(metrics.VolMembers.Of(float64(members), name))
			emit(metrics.VolExcluded.Of(float64(in.Stats.Excluded), name))
			emit(metrics.VolJoined.Of(float64(in.Stats.Joined), name))
			emit(metrics.VolRepaired.Of(float64(in.Stats.Repaired), name))
			emit(metrics.VolStale.Of(float64(in.Stats.Stale), name))
			emit(metrics.VolStall.Of(in.Stats.MaxWriteStall.Seconds(), name))
			emit(metrics.VolOldest.Of(in.Oldest.Seconds(), name))
			h.nbdMetrics(emit, name)
		}
		if h.guard != nil {
			emit(metrics.GuardLease.Of(max(0, h.guard.Until()-linux.SinceBoot()).Seconds()))
		}
		h.vmMetrics(emit)
	}
}

// vmMetrics emits the VMs' resource usage. The sum over all hosts stays continuous when a VM
// migrates.
func (h *Host) vmMetrics(emit func(prometheus.Metric)) {
	for _, f := range h.vms.Failures() {
		emit(metrics.VMCrashed.Of(float64(f.UnixNs)/1e9, f.Vm, f.Why))
	}
	for _, m := range h.vms.Reports() {
		if m.Trouble != "" {
			emit(metrics.VMStalled.Of(1, m.Vm, m.State))
		}
	}
	h.vms.Used(h.ctx, func(is machine.Status, u machine.Usage) {
		if is.State == "arriving" {
			return // the source host still reports it
		}
		emit(metrics.VMRunning.Of(metrics.Yes(is.State == "running"), is.Name))
		emit(metrics.VMCPU.Of(u.CPUSeconds, is.Name))
		emit(metrics.VMMemory.Of(float64(u.MemoryBytes), is.Name))
		emit(metrics.VMStalls.Of(float64(is.IOErrors), is.Name))
		for volume, d := range u.Disks {
			for op, v := range map[string][3]float64{"read": {float64(d.Reads), float64(d.ReadBytes), d.ReadSeconds}, "write": {float64(d.Writes), float64(d.WriteBytes), d.WriteSeconds}, "flush": {float64(d.Flushes), 0, d.FlushSeconds}} {
				emit(metrics.VMDiskOps.Of(v[0], is.Name, volume, op))
				emit(metrics.VMDiskTime.Of(v[2], is.Name, volume, op))
				if op != "flush" {
					emit(metrics.VMDiskBytes.Of(v[1], is.Name, volume, op))
				}
			}
		}
	})
}

// inSync counts a volume's stores, and those that are in sync. A volume that was never written has
// no stores, and counts as complete.
func inSync(in volume.Info) (good, members int) {
	for _, r := range in.Replicas {
		switch r.State {
		case "origin", "gone": // not, or no longer, a member of this volume
			continue
		case "in-sync":
			good++
		}
		members++
	}
	if members == 0 {
		return in.Copies, in.Copies
	}
	return good, members
}

// nbdMetrics emits the counters of an export. Histogram buckets are cumulative.
func (h *Host) nbdMetrics(emit func(prometheus.Metric), name string) {
	x := h.exportStats(name)
	emit(metrics.NbdFlight.Of(float64(x.InFlight), name))
	emit(metrics.NbdConns.Of(float64(x.Connections), name))
	for class := range nbd.ClassCount {
		o := &x.Ops[class]
		if o.Done == 0 {
			continue
		}
		op := class.String()
		emit(metrics.NbdOps.Of(float64(o.Done), name, op))
		emit(metrics.NbdFailed.Of(float64(o.Failed), name, op))
		emit(metrics.NbdBytes.Of(float64(o.Bytes), name, op))
		buckets, sum := map[float64]uint64{}, uint64(0)
		for i, n := range o.Latency.Counts {
			if sum += n; i%4 == 3 { // one fixed bucket for each power of two
				buckets[float64(nbd.BucketMaxUs(i))/1e6] = sum
			}
		}
		emit(prometheus.MustNewConstHistogram(metrics.NbdLatency, sum, float64(o.Latency.SumUs)/1e6, buckets, name, op))
	}
}
