// This file finds what a store has seen of the metadata, by which the metadata notices that it went back in time.

package host

import (
	"context"
	"log/slog"
	"maps"
	"slices"

	"github.com/cairnstore/cairn/cmd/cairn/internal/rescue"
	"github.com/cairnstore/cairn/meta/restores"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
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

// checkUnfinished deals with the moments from before the metadata's first era, which a store has only if the metadata
// has gone back to before `cairn upgrade finish`. It drops those that a restore explains, whose time the state does not know.
// If others remain and the state still has no eras, it cannot close the volumes, so the store must not serve.
func checkUnfinished(ctx context.Context, meta registry, restored *restores.Filter, k *pb.StoreKnowledge) error {
	if len(k.Moments) == 0 {
		return nil
	}
	rep, err := meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Gone{Gone: &pb.GoneVolumes{}}, WithEras: true})
	if err != nil {
		return err
	}
	eras, explained := rep.Eras.GetEras(), uint64(restored.Known().GetStartedUnixNs())
	if len(eras) > 0 {
		explained = min(explained, eras[0].Id)
	}
	if k.Moments = slices.DeleteFunc(k.Moments, func(m *pb.Moment) bool { return m.Era < explained }); len(k.Moments) == 0 || len(eras) > 0 {
		return nil
	}
	return errBeforeFinish
}

var errBeforeFinish = status.New(status.Held, "the metadata has gone back in time, to before its upgrade was finished, and this store knows a later state: "+
	"save the metadata with `cairn meta backup`, check the clocks, and restore that or a newer backup with `cairn meta restore`")
