// This file reads the kernel's I/O counters of a block device.

package drive

import (
	"fmt"
	"os"
	"path/filepath"

	"github.com/cairnstore/cairn/proto/pb"
)

const sectorBytes = 512 // in the counters, whatever the device's own size

// Counters returns the device's counters, or nil if it has none, as with a file system in memory or
// on the network.
func (d Device) Counters() *pb.DeviceCounters {
	text, err := os.ReadFile(filepath.Join(string(d), "stat"))
	if d == "" || err != nil {
		return nil
	}
	var reads, writes struct{ ops, merges, sectors, ms uint64 }
	if _, err := fmt.Sscan(string(text), &reads.ops, &reads.merges, &reads.sectors, &reads.ms, &writes.ops, &writes.merges, &writes.sectors, &writes.ms); err != nil {
		return nil
	}
	return &pb.DeviceCounters{ReadOps: reads.ops, ReadBytes: reads.sectors * sectorBytes, ReadUs: reads.ms * 1000,
		WriteOps: writes.ops, WriteBytes: writes.sectors * sectorBytes, WriteUs: writes.ms * 1000}
}
