// This file finds what a store has seen of the metadata, by which the metadata notices that it went back in time.

package host

import (
	"log/slog"
	"maps"
	"slices"

	"github.com/cairnstore/cairn/cmd/cairn/internal/rescue"
	"github.com/cairnstore/cairn/proto/pb"
)

// recordsAtStart bounds the records that a store reads before it serves. It reads those of its last volumes, one
// of which is kept recent (witnessEvery).
const recordsAtStart = 1024

// knowledge must be called before the store registers.
func (s *hostStore) knowledge(log *slog.Logger) *pb.StoreKnowledge {
	k, latest := &pb.StoreKnowledge{}, map[uint64]int64{}
	volumes := slices.Sorted(maps.Keys(s.Volumes()))
	for i, id := range volumes {
		k.LastVolume, k.LastChunk = uint64(id), max(k.LastChunk, uint64(s.LastChunk(id)))
		if i < len(volumes)-recordsAtStart {
			continue
		}
		b, err := s.VolumeRecord(id)
		if err != nil {
			log.Warn("cannot read a volume's record", "store", s.ID().Short(), "volume", id, "err", err)
		} else if r, err := rescue.Decode(b); err == nil && r.Moment != nil { // a missing or damaged record is written again
			latest[r.Moment.Era] = max(latest[r.Moment.Era], r.Moment.ClockNs)
		}
	}
	for _, era := range slices.Sorted(maps.Keys(latest)) {
		k.Moments = append(k.Moments, &pb.Moment{Era: era, ClockNs: latest[era]})
	}
	return k
}
