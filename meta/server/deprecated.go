package server

import (
	"time"

	"github.com/cairnstore/cairn/meta/leader"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// Types that have moved.
//
// Deprecated: Use the types of the same names in meta/leader.
type (
	Census       = leader.Census
	ChunkRequest = leader.ChunkRequest
	ChunkView    = leader.ChunkView
	HostView     = leader.HostView
	Picture      = leader.Picture
	Placer       = leader.Placer
	StoreView    = leader.StoreView
	VolumeView   = leader.VolumeView
)

// LeaseTable is a leader's table of read leases.
//
// Deprecated: Use [leader.Term].
type LeaseTable = leader.LeaseTable

// NewLeaseTable returns the table of a leader that was elected at since.
//
// Deprecated: Use [leader.Term].
func NewLeaseTable(since time.Duration) LeaseTable { return leader.NewLeaseTable(since) }

// PlaceMoves chooses among stores for each replica that op plans. Moves without a store are
// dropped, and if none remain the error is status.NoSpace.
//
// Deprecated: Use [leader.Term].
func PlaceMoves(kv state.KV, placer Placer, op *pb.MoveChunks, stores []StoreView) error {
	v := state.VolumeByID(kv, op.VolumeId)
	if v == nil {
		return nil // the state machine reports the error
	}
	return leader.PlaceMoves(kv, placer, v, op, stores)
}
