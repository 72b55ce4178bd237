// This file reports the progress of a live migration.

package vmops

import (
	"fmt"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

// MigrationProgress is the JSON form of a live migration whose memory is being sent.
type MigrationProgress struct {
	_ struct{} `doc:"the progress of a live migration"`

	// Percent is the share of the memory that has been copied at least once. Later passes copy what
	// the guest has written meanwhile.
	Percent         uint64 `json:"percent" doc:"how much is done"`
	Pass            uint32 `json:"pass" doc:"number of the pass over the memory"`
	Total           uint64 `json:"totalBytes" doc:"size of the memory"`
	Sent            uint64 `json:"sentBytes" doc:"memory sent so far"`
	Remaining       uint64 `json:"remainingBytes" doc:"memory left in this pass"`
	Rate            uint64 `json:"bytesPerSecond" doc:"average rate so far"`
	ThrottlePercent uint32 `json:"throttlePercent" doc:"share of the vCPUs' time that is withheld"`
	DowntimeLimitMs uint32 `json:"downtimeLimitMs" doc:"the longest pause that it accepts now"`
}

// progressOf returns nil unless memory is being sent. While QEMU sets a migration up, it reports
// that nothing remains.
func progressOf(g *pb.VMMigration) *MigrationProgress {
	if g.GetState() != "active" || g.TotalBytes == 0 {
		return nil
	}
	p := &MigrationProgress{Percent: 100, Pass: g.Pass, Total: g.TotalBytes, Sent: g.SentBytes, Remaining: g.RemainingBytes,
		Rate: g.BytesPerSecond, ThrottlePercent: g.ThrottlePercent, DowntimeLimitMs: g.DowntimeLimitMs}
	if g.Pass <= 1 {
		p.Percent = 100 * (g.TotalBytes - min(g.RemainingBytes, g.TotalBytes)) / g.TotalBytes
	}
	return p
}

func (p *MigrationProgress) String() string {
	if p.Pass <= 1 {
		return fmt.Sprintf("%d %% of %s of memory transferred", p.Percent, ids.FormatSize(p.Total))
	}
	text := fmt.Sprintf("resending changed memory, pass %d: %s sent at %s/s, downtime limit %d ms", p.Pass, ids.FormatSize(p.Sent), ids.FormatSize(p.Rate), p.DowntimeLimitMs)
	if p.ThrottlePercent > 0 {
		text += fmt.Sprintf(", guest slowed by %d %%", p.ThrottlePercent)
	}
	return text
}

// advances reports whether p is worth a line after last: it is a tenth further in the first pass,
// or a later pass has other limits or has sent the memory's size again.
func (p *MigrationProgress) advances(last *MigrationProgress) bool {
	switch {
	case last == nil:
		return true
	case p.Pass <= 1:
		return last.Pass <= 1 && p.Percent/10 > last.Percent/10
	}
	return p.Pass > last.Pass && (last.Pass <= 1 || p.ThrottlePercent != last.ThrottlePercent || p.DowntimeLimitMs != last.DowntimeLimitMs || p.Sent >= last.Sent+p.Total)
}
