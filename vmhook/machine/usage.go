// This file reports a machine's CPU, memory and disk usage.

package machine

import (
	"context"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/status"
)

// Usage is a machine's resource usage since its guest was started. It includes the usage on
// previous hosts, so that a live migration does not reset the counters.
type Usage struct {
	CPUSeconds  float64              `json:"cpu_seconds"`
	MemoryBytes uint64               `json:"-"` // current usage
	Disks       map[string]DiskUsage `json:"disks,omitempty"`
}

// DiskUsage counts a guest's I/O on one disk.
type DiskUsage struct {
	Reads, Writes, Flushes    uint64
	ReadBytes, WriteBytes     uint64
	ReadSeconds, WriteSeconds float64 // total latency of the requests
	FlushSeconds              float64
}

// Plus returns the sum of two usages.
func (d DiskUsage) Plus(o DiskUsage) DiskUsage {
	return DiskUsage{
		Reads: d.Reads + o.Reads, Writes: d.Writes + o.Writes, Flushes: d.Flushes + o.Flushes,
		ReadBytes: d.ReadBytes + o.ReadBytes, WriteBytes: d.WriteBytes + o.WriteBytes,
		ReadSeconds: d.ReadSeconds + o.ReadSeconds, WriteSeconds: d.WriteSeconds + o.WriteSeconds, FlushSeconds: d.FlushSeconds + o.FlushSeconds,
	}
}

// Usage queries the kernel and QEMU. If QEMU does not respond, it returns the kernel's figures with
// the error.
func (m *Machine) Usage(ctx context.Context) (Usage, error) {
	u, err := processUsage(m.proc.pid)
	if err != nil {
		return u, err
	}
	m.mu.Lock()
	before := m.rec.Before
	m.mu.Unlock()
	u.CPUSeconds += before.CPUSeconds
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	var list []struct {
		QDev  string `json:"qdev"`
		Stats struct {
			Reads      uint64 `json:"rd_operations"`
			Writes     uint64 `json:"wr_operations"`
			Flushes    uint64 `json:"flush_operations"`
			ReadBytes  uint64 `json:"rd_bytes"`
			WriteBytes uint64 `json:"wr_bytes"`
			ReadNs     uint64 `json:"rd_total_time_ns"`
			WriteNs    uint64 `json:"wr_total_time_ns"`
			FlushNs    uint64 `json:"flush_total_time_ns"`
		} `json:"stats"`
	}
	if err := m.do(ctx, "query-blockstats", nil, &list); err != nil {
		return u, err
	}
	u.Disks = map[string]DiskUsage{}
	for _, d := range m.disks() {
		if d.VhostUser { // the owner adds the counters of its back end
			u.Disks[d.Name] = before.Disks[d.Name]
		}
		for _, is := range list {
			if s := is.Stats; isDeviceOf(is.QDev, d.Slot) {
				u.Disks[d.Name] = before.Disks[d.Name].Plus(DiskUsage{s.Reads, s.Writes, s.Flushes, s.ReadBytes, s.WriteBytes, float64(s.ReadNs) / 1e9, float64(s.WriteNs) / 1e9, float64(s.FlushNs) / 1e9})
			}
		}
	}
	return u, nil
}

// UsedBefore records the usage that a migrating machine accumulated on previous hosts.
func (m *Machine) UsedBefore(u Usage) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.rec.Incoming {
		return nil // a repeated or late call
	}
	m.rec.Before = u
	return m.rec.save(m.files)
}

// processUsage returns a process's CPU time and memory.
func processUsage(pid int) (Usage, error) {
	p, err := linux.ReadProcess(pid)
	if err != nil {
		return Usage{}, status.Errorf(status.NotFound, "process %d: %w", pid, err)
	}
	return Usage{CPUSeconds: p.CPU.Seconds(), MemoryBytes: p.Memory}, nil
}
