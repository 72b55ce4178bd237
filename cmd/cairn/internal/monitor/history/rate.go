// This file computes rates and latency percentiles from counters.

package history

import (
	"maps"
	"math"
	"slices"
)

// Counts are the I/O counters of a volume since it was attached, or of a disk since its machine's boot.
type Counts struct {
	ReadOps, ReadBytes, ReadUs    uint64
	WriteOps, WriteBytes, WriteUs uint64
	ReadLatency, WriteLatency     Histogram

	Host  string // that reported them
	Space Space
}

// Histogram counts requests by the upper bound of their latency, in microseconds.
type Histogram map[uint64]uint64

// Space is how full something is. Zero stands for unknown.
type Space struct{ Used, Capacity uint64 }

// Rate is the average I/O per second over an interval, with the space at its end.
type Rate struct {
	_ struct{} `doc:"the I/O of an interval, and the space at its end"`

	At         int64   `json:"at" doc:"end of the interval, in Unix seconds"`
	Seconds    float32 `json:"seconds" doc:"length of the interval"`
	Reads      float32 `json:"readsPerSecond" doc:"read IOPS"`
	Writes     float32 `json:"writesPerSecond" doc:"write IOPS"`
	ReadBytes  float32 `json:"readBytesPerSecond" doc:"read throughput"`
	WriteBytes float32 `json:"writeBytesPerSecond" doc:"write throughput"`
	ReadUs     float32 `json:"readUs" doc:"mean read latency"`
	WriteUs    float32 `json:"writeUs" doc:"mean write latency"`

	ReadP50Us  float32 `json:"readP50Us,omitempty" doc:"median read latency; in a 5-minute point the highest of its intervals; for a store, of its own requests to the device"`
	ReadP99Us  float32 `json:"readP99Us,omitempty" doc:"99th percentile of the read latency, likewise"`
	WriteP50Us float32 `json:"writeP50Us,omitempty" doc:"median write latency; in a 5-minute point the highest of its intervals; for a store, of its own requests to the device"`
	WriteP99Us float32 `json:"writeP99Us,omitempty" doc:"99th percentile of the write latency, likewise"`
	Used       float32 `json:"usedBytes,omitempty" doc:"space in use; for a volume, its data on all replicas"`
	Capacity   float32 `json:"capacityBytes,omitempty" doc:"capacity; for the cluster, at the default number of replicas"`
}

// Minus returns the I/O since an earlier sample. If the counters were reset in between, that is all of c.
func (c Counts) Minus(o Counts) Counts {
	if c.Host != o.Host || c.ReadOps < o.ReadOps || c.WriteOps < o.WriteOps || c.ReadBytes < o.ReadBytes || c.WriteBytes < o.WriteBytes {
		return c
	}
	c.ReadOps, c.ReadBytes, c.ReadUs = c.ReadOps-o.ReadOps, c.ReadBytes-o.ReadBytes, c.ReadUs-min(o.ReadUs, c.ReadUs) // the kernel's wraps around
	c.WriteOps, c.WriteBytes, c.WriteUs = c.WriteOps-o.WriteOps, c.WriteBytes-o.WriteBytes, c.WriteUs-min(o.WriteUs, c.WriteUs)
	c.ReadLatency, c.WriteLatency = c.ReadLatency.minus(o.ReadLatency), c.WriteLatency.minus(o.WriteLatency)
	return c
}

// Add adds the I/O of o, and leaves the host and the space as they are.
func (c *Counts) Add(o Counts) {
	c.ReadOps, c.ReadBytes, c.ReadUs = c.ReadOps+o.ReadOps, c.ReadBytes+o.ReadBytes, c.ReadUs+o.ReadUs
	c.WriteOps, c.WriteBytes, c.WriteUs = c.WriteOps+o.WriteOps, c.WriteBytes+o.WriteBytes, c.WriteUs+o.WriteUs
	c.ReadLatency.add(o.ReadLatency)
	c.WriteLatency.add(o.WriteLatency)
}

// Rate returns the rate of the I/O of an interval that ended at a time in Unix seconds.
func (c Counts) Rate(at int64, seconds float64) Rate {
	each := func(n uint64) float32 { return float32(float64(n) / max(seconds, 0.001)) }
	mean := func(us, ops uint64) float32 { return float32(float64(us) / float64(max(ops, 1))) }
	return Rate{At: at, Seconds: float32(seconds), Reads: each(c.ReadOps), Writes: each(c.WriteOps), ReadBytes: each(c.ReadBytes), WriteBytes: each(c.WriteBytes),
		ReadUs: mean(c.ReadUs, c.ReadOps), WriteUs: mean(c.WriteUs, c.WriteOps),
		ReadP50Us: c.ReadLatency.quantile(0.5), ReadP99Us: c.ReadLatency.quantile(0.99), WriteP50Us: c.WriteLatency.quantile(0.5), WriteP99Us: c.WriteLatency.quantile(0.99),
		Used: float32(c.Space.Used), Capacity: float32(c.Space.Capacity)}
}

func (h Histogram) minus(o Histogram) (out Histogram) {
	for us, n := range h {
		if n > o[us] {
			out.add(Histogram{us: n - o[us]})
		}
	}
	return out
}

func (h *Histogram) add(o Histogram) {
	if *h == nil && len(o) > 0 {
		*h = Histogram{}
	}
	for us, n := range o {
		(*h)[us] += n
	}
}

// quantile returns an upper bound of the q-quantile, or 0 if there were no requests.
func (h Histogram) quantile(q float64) float32 {
	var total, seen uint64
	for _, n := range h {
		total += n
	}
	for _, us := range slices.Sorted(maps.Keys(h)) {
		if seen += h[us]; float64(seen) >= math.Ceil(q*float64(total)) {
			return float32(us)
		}
	}
	return 0
}

func (r Rate) busy() bool { return r.Reads+r.Writes > 0 }

func (r Rate) end() int64 { return r.At }

// merge turns several points into one. Mean latencies are weighted by the number of requests.
// Percentiles cannot be merged, so the highest stands for all.
func (Rate) merge(rs []Rate) Rate {
	var out Rate
	for _, r := range rs {
		out.At, out.Seconds, out.Used, out.Capacity = r.At, out.Seconds+r.Seconds, r.Used, r.Capacity
		out.Reads, out.Writes = out.Reads+r.Reads*r.Seconds, out.Writes+r.Writes*r.Seconds
		out.ReadBytes, out.WriteBytes = out.ReadBytes+r.ReadBytes*r.Seconds, out.WriteBytes+r.WriteBytes*r.Seconds
		out.ReadUs, out.WriteUs = out.ReadUs+r.ReadUs*r.Reads*r.Seconds, out.WriteUs+r.WriteUs*r.Writes*r.Seconds
		out.ReadP50Us, out.ReadP99Us = max(out.ReadP50Us, r.ReadP50Us), max(out.ReadP99Us, r.ReadP99Us)
		out.WriteP50Us, out.WriteP99Us = max(out.WriteP50Us, r.WriteP50Us), max(out.WriteP99Us, r.WriteP99Us)
	}
	out.ReadUs, out.WriteUs = out.ReadUs/max(out.Reads, 1), out.WriteUs/max(out.Writes, 1)
	for _, v := range []*float32{&out.Reads, &out.Writes, &out.ReadBytes, &out.WriteBytes} {
		*v /= max(out.Seconds, 0.001)
	}
	return out
}
