package volume

import "github.com/cairnstore/cairn/proto/ids"

// Settled returns a version below which every write has completed on all required replicas.
func (e *Engine) Settled() ids.Version {
	return min(e.Oldest(), ids.MakeVersion(e.epoch, e.counter)+1)
}
