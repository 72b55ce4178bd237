package machine

import (
	"context"
	"strings"

	"github.com/cairnstore/cairn/proto/linux"
	"github.com/cairnstore/cairn/proto/status"
)

// Usage is what a machine has used since its guest was started. What it used on the hosts
// that it has come from live is part of it, so that nothing begins anew with a move.
type Usage struct {
	CPUSeconds  float64              `json:"cpu_seconds"`
	MemoryBytes uint64               `json:"-"` // it has now
	Disks       map[string]DiskUsage `json:"disks,omitempty"`
}

// DiskUsage counts what a guest did with a disk.
type DiskUsage struct {
	Reads, Writes, Flushes    uint64
	ReadBytes, WriteBytes     uint64
	ReadSeconds, WriteSeconds float64 // that requests took, together
	FlushSeconds              float64
}

func (d DiskUsage) plus(o DiskUsage) DiskUsage {
	return DiskUsage{
		Reads: d.Reads + o.Reads, Writes: d.Writes + o.Writes, Flushes: d.Flushes + o.Flushes,
		ReadBytes: d.ReadBytes + o.ReadBytes, WriteBytes: d.WriteBytes + o.WriteBytes,
		ReadSeconds: d.ReadSeconds + o.ReadSeconds, WriteSeconds: d.WriteSeconds + o.WriteSeconds, FlushSeconds: d.FlushSeconds + o.FlushSeconds,
	}
}

// Usage asks the kernel and QEMU. With an error, what the kernel says is there.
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
		for _, is := range list {
			if s := is.Stats; strings.Contains(is.QDev+"/", "/"+qdevOf(d.Slot)+"/") {
				u.Disks[d.Name] = before.Disks[d.Name].plus(DiskUsage{s.Reads, s.Writes, s.Flushes, s.ReadBytes, s.WriteBytes, float64(s.ReadNs) / 1e9, float64(s.WriteNs) / 1e9, float64(s.FlushNs) / 1e9})
			}
		}
	}
	return u, nil
}

// UsedBefore notes what a machine that arrives has used so far.
func (m *Machine) UsedBefore(u Usage) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.rec.Incoming {
		return nil // told twice, or too late
	}
	m.rec.Before = u
	return m.rec.save(m.files)
}

// processUsage is what a process has used so far.
func processUsage(pid int) (Usage, error) {
	p, err := linux.ReadProcess(pid)
	if err != nil {
		return Usage{}, status.Errorf(status.NotFound, "process %d: %w", pid, err)
	}
	return Usage{CPUSeconds: p.CPU.Seconds(), MemoryBytes: p.Memory}, nil
}
