// This file generates the eBPF code for a NIC's bandwidth limit.

package gate

import (
	"errors"
	"math"
	"time"

	"github.com/cilium/ebpf/asm"
)

// Each direction has a time at which the packets that have passed so far are paid for. A packet passes,
// and advances that time, unless it is more than burst ahead. Other packets are dropped and not
// queued, so a guest cannot occupy the host's memory.
const (
	// burst exceeds TCP's shortest retransmission timeout, so that a pause after a loss does not
	// cost a connection any of its bandwidth.
	burst = 250 * time.Millisecond

	limitName = "cairn_limit"

	// The offsets in that map's value.
	limitLeaving, limitEntering, limitDropped, limitBytes = 0, 8, 16, 24
)

// limit drops the packet if its direction has exceeded the bandwidth limit.
func (c *code) limit(r *Rules, limit int, direction int16) {
	if r.BytesPerSecond == 0 {
		return
	}
	behind, within := c.label(), c.label()
	c.add(
		asm.FnKtimeGetBootNs.Call(),
		asm.LoadMapValue(asm.R1, limit, 0),
		asm.LoadMem(asm.R2, asm.R1, direction, asm.DWord),
		asm.JLT.Reg(asm.R2, asm.R0, behind),
		asm.Sub.Reg(asm.R2, asm.R0),
		asm.JLE.Imm(asm.R2, int32(burst), within),
		asm.Mov.Imm(asm.R2, 1),
		asm.AddAtomic.Mem(asm.R1, asm.R2, asm.DWord, limitDropped),
		asm.Ja.Label("drop"),
	)
	c.here(behind)
	c.add(asm.StoreMem(asm.R1, direction, asm.R0, asm.DWord))
	c.here(within)
	c.add(
		asm.LoadMem(asm.R2, asm.R6, skbLength, asm.Word),
		asm.Mul.Imm(asm.R2, int32(time.Second)),
		asm.LoadImm(asm.R3, int64(min(r.BytesPerSecond, math.MaxInt64)), asm.DWord),
		asm.Div.Reg(asm.R2, asm.R3),
		asm.AddAtomic.Mem(asm.R1, asm.R2, asm.DWord, direction),
	)
}

// LimitedOf returns the number of packets, in both directions, that a tap's bandwidth limit has
// dropped.
func LimitedOf(ifindex int) (uint64, error) {
	m, err := mapOf(ifindex, limitName)
	if err != nil || m == nil {
		return 0, err
	}
	var value [limitBytes / 8]uint64
	err = errors.Join(m.Lookup(uint32(0), &value), m.Close())
	return value[limitDropped/8], err
}
