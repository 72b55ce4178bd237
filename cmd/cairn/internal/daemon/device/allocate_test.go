package device

import (
	"testing"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/nbd"
)

func TestAllocationReachesTheGateway(t *testing.T) {
	r := request{op: &volume.Op{Kind: volume.OpZero, Allocate: true, FUA: true, Len: 4096}}
	if r.prepare(); r.Type != nbd.CmdWriteZeroes || r.Flags != nbd.CmdNoHole|nbd.CmdFUA || r.Len != 4096 || r.Data != nil {
		t.Errorf("it is sent as command %d with flags %b, for %d bytes", r.Type, r.Flags, r.Len)
	}
}
