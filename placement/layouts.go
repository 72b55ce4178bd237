// This file keeps a volume's chunks on few layouts, that is, sets of stores. Data is lost when all stores
// of a layout fail, so the chance of that grows with the number of layouts in the cluster (ADR 100).

package placement

import (
	"slices"

	"github.com/cairnstore/cairn/proto/ids"
)

// preferLayout moves the stores of one of the request's layouts to the front, if any is as good as the best
// store: ready, in its tier, not hot, and with a local store if that is one. It takes the layout whose
// fullest store is emptiest. If there is none, the new layout starts with a local store that is a member.
func preferLayout(req ChunkRequest, scores []StoreScore) {
	if len(req.Layouts) == 0 || len(scores) == 0 {
		return
	}
	tier := scores[0].Tier
	usable := map[ids.StoreID]*StoreScore{}
	for i, s := range scores {
		if s.Class.ready() && s.Tier == tier && !s.hot {
			usable[s.Store.ID] = &scores[i]
		}
	}
	var best []ids.StoreID
	var bestFill float64
	for _, layout := range req.Layouts {
		suits, local, fill := len(layout) == req.Replicas, false, 0.0
		for _, id := range layout {
			s := usable[id]
			if suits = suits && s != nil; suits {
				local, fill = local || s.Class == Local, max(fill, expectedFill(s.Store))
			}
		}
		if suits && (local || scores[0].Class != Local) && (best == nil || fill < bestFill) {
			best, bestFill = layout, fill
		}
	}
	preferred := func(s StoreScore) bool {
		if best == nil {
			return s.Class == Local && s.Store.Member && s.Tier == tier
		}
		return slices.Contains(best, s.Store.ID)
	}
	slices.SortStableFunc(scores, func(a, b StoreScore) int { return trueFirst(preferred(a), preferred(b)) })
}

// trueFirst compares two conditions.
func trueFirst(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return -1
	}
	return 1
}
