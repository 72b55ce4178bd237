package volume

import (
	"time"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/proto/ids"
)

// Former names of types.
//
// Deprecated: Use [Freeze], [FreezeState] and [Hints].
type (
	Cut      = Freeze
	CutState = FreezeState
	Wish     = Hints
)

// Former names of the states of a freeze.
//
// Deprecated: Use [FreezeHeld], [FreezeGivenUp] and [FreezeReleased].
const (
	CutHeld     = FreezeHeld
	CutGivenUp  = FreezeGivenUp
	CutReleased = FreezeReleased
)

// CutNews is a FreezeNews without its marks.
//
// Deprecated: Use [FreezeNews].
type CutNews struct {
	Cut   *Cut
	State CutState
	Layer ids.LayerID
	Size  uint64
	For   time.Duration
	Late  bool
	Why   string
}

// Corking is a Target that may have a disk in this process.
//
// Deprecated: Use [Target].
type Corking interface {
	// SubmitCorked is like Submit. It returns a disk that the caller must uncork at once, or nil.
	//lint:ignore SA1019 both interfaces are deprecated
	SubmitCorked(ops []*Op) disk.Corker
}

// addFreeze reports the progress of a freeze, in the current and the deprecated form.
func (o *Out) addFreeze(n FreezeNews) {
	o.Freezes = append(o.Freezes, n)
	o.Cuts = append(o.Cuts, CutNews{Cut: n.Freeze, State: n.State, Layer: n.Layer, Size: n.Size, For: n.For, Late: n.Late, Why: n.Why})
}

// fillDeprecated sets the deprecated fields of in.
func (e *Engine) fillDeprecated(in *Info) {
	in.Floor, in.Caring = in.Durable, in.Repairing
	in.Size, in.Layers, in.Filling = e.size, max(1, len(e.layers.all)), len(e.relocations.backfills)
	for i, r := range e.replicas {
		in.Replicas[i].Index = r.index
	}
}
