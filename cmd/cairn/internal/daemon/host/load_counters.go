// This file reads the CPU, memory and network counters of the machine and its VMs. It asks only the
// kernel, so a QEMU that hangs delays nothing. What cannot be read stays unset.

package host

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"strconv"
	"strings"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/pb"
)

func (h *Host) loadCounters(ctx context.Context) []*pb.LoadCounters {
	noWait, cancel := context.WithCancel(ctx) // for a VM that has begun to restart meanwhile
	cancel()
	all := []*pb.LoadCounters{machineLoad(os.DirFS("/"))}
	for _, vm := range h.vms.Reports() {
		p, err := linux.ReadProcess(int(vm.Pid))
		if err != nil || p.Ended {
			continue
		}
		c := &pb.LoadCounters{Vm: vm.Vm, Pid: vm.Pid, UptimeUs: linux.SinceBoot().Microseconds(),
			CpuUs: uint64(p.CPU.Microseconds()), Cpus: vm.Cpus, MemoryUsedBytes: p.Memory, MemoryBytes: vm.MemoryBytes}
		if nics, err := h.vms.NICs(noWait, vm.Vm); err == nil {
			c.Interfaces = tapCounters(nics)
		}
		all = append(all, c)
	}
	return all
}

// tapCounters omits NAT interfaces, which have no counters.
func tapCounters(nics []*pb.NICState) (out []*pb.InterfaceCounters) {
	for _, n := range nics {
		if n.Tap != "" {
			out = append(out, &pb.InterfaceCounters{Name: n.Tap, ReceivedBytes: n.RxBytes, SentBytes: n.TxBytes})
		}
	}
	return out
}

func machineLoad(root fs.FS) *pb.LoadCounters {
	c := &pb.LoadCounters{Pid: int64(os.Getpid()), UptimeUs: linux.SinceBoot().Microseconds()}
	stat := procTable(root, "proc/stat")
	if t := stat["cpu"]; len(t) >= 7 { // user (with guests), nice, system, idle, iowait, irq, softirq
		c.CpuUs = (t[0] + t[1] + t[2] + t[5] + t[6]) * uint64(linux.Tick.Microseconds())
		for name := range stat {
			if name != "cpu" && strings.HasPrefix(name, "cpu") {
				c.Cpus++
			}
		}
	}
	memory := procTable(root, "proc/meminfo")
	if total, available := memory["MemTotal"], memory["MemAvailable"]; total != nil && available != nil {
		c.MemoryBytes, c.MemoryUsedBytes = total[0]<<10, (total[0]-min(available[0], total[0]))<<10
	}
	for name, n := range procTable(root, "proc/net/dev") {
		// Bridges, bonds, VLANs and taps have no device. They would count the same bytes again.
		if _, err := fs.Stat(root, fmt.Sprintf("sys/class/net/%s/device", name)); err == nil && len(n) > 8 {
			c.Interfaces = append(c.Interfaces, &pb.InterfaceCounters{Name: name, ReceivedBytes: n[0], SentBytes: n[8]})
		}
	}
	return c
}

// procTable returns the numbers on each line of a file, by the line's first word.
func procTable(root fs.FS, file string) map[string][]uint64 {
	text, err := fs.ReadFile(root, file)
	if err != nil {
		return nil
	}
	table := map[string][]uint64{}
	for line := range strings.Lines(string(text)) {
		words := strings.Fields(strings.Replace(line, ":", " ", 1))
		for i, w := range words {
			if n, err := strconv.ParseUint(w, 10, 64); err == nil && i > 0 {
				table[words[0]] = append(table[words[0]], n)
			}
		}
	}
	return table
}
