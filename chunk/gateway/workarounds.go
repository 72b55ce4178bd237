// This file tells the host about faults that the volumes work around, so that no guest notices them.

package gateway

import (
	"cmp"
	"errors"
	"maps"
	"slices"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/internal/retry"
	"github.com/cairnstore/cairn/proto/ids"
)

// Kinds of the gateway's notes in Config.Retries. Their name is the volume's, or says what is unsaved.
const (
	noteUnsaved  = "unsaved"
	noteRepaired = "blocks-repaired"
	noteForged   = "blocks-forged"
	noteFlatten  = "flatten"
)

var (
	errUnreadable = errors.New("a replica could not read them")
	errLost       = errors.New("a replica had silently lost them")
	errForged     = errors.New("a store was tampered with, or the encryption header belongs to another volume")
)

// SlowReaders lists the stores that the reads of some volume keep avoiding, each once.
func (g *Gateway) SlowReaders() []volume.SlowReader {
	longest := map[ids.StoreID]volume.SlowReader{}
	for _, v := range append(g.Volumes(), g.Shown()...) {
		v.mu.Lock()
		for _, s := range v.engine.SlowReaders() {
			if s.For >= longest[s.Store].For {
				longest[s.Store] = s
			}
		}
		v.mu.Unlock()
	}
	return slices.SortedFunc(maps.Values(longest), func(a, b volume.SlowReader) int { return cmp.Compare(a.Store.String(), b.Store.String()) })
}

// noteRepairs reports the blocks that the engine has repaired since the last call.
func (v *Volume) noteRepairs() {
	v.mu.Lock()
	stale, repaired := v.engine.Stale()-v.stale, v.engine.Repaired()-v.repaired
	v.stale, v.repaired = v.stale+stale, v.repaired+repaired
	v.mu.Unlock()
	if w := (retry.Work{Kind: noteRepaired, Name: v.name}); stale > 0 {
		v.g.log.Warn("a replica silently lost blocks and is being repaired; replace its disk", "volume", v.name, "blocks", stale)
		v.g.cfg.Retries.Remember(w, errLost)
	} else if repaired > 0 {
		v.g.log.Warn("a replica could not read blocks, and has been repaired", "volume", v.name, "blocks", repaired)
		v.g.cfg.Retries.Remember(w, errUnreadable)
	}
}
