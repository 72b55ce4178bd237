package volume_test

import (
	"slices"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// traffic counts the messages between gateways and stores.
type traffic struct {
	bytes    int
	requests [32]int // by kind
}

const (
	wideChunks = 32
	wideChunk  = 64 << 20
)

// wideStage returns an attached volume of 2 GiB, with one flushed block in each chunk.
func wideStage(t *testing.T) *stage {
	s := stageOf(t, wideChunks*wideChunk, wideChunk)
	s.confirms = true
	for _, n := range s.servers {
		n.stop()
		n.start()
	}
	s.do([]string{"attach", "host-1"})
	for c := range uint64(wideChunks) {
		s.commit(c * wideChunk)
	}
	s.pass(3 * time.Second)
	return s
}

// perform runs an operation on the first host.
func (s *stage) perform(o *volume.Op) {
	s.t.Helper()
	result := status.Timeout
	o.User = func(k status.Kind) { result = k }
	s.gates[0].step(&volume.Submit{Ops: []*volume.Op{o}})
	s.await("the operation succeeds", func() bool { return result == status.OK })
}

func (s *stage) await(what string, ok func() bool) {
	s.t.Helper()
	for end := s.now + time.Minute; !ok(); s.next() {
		if s.now > end {
			s.t.Fatalf("never: %s\n%+v", what, s.gates[0].e.Info())
		}
	}
}

func (s *stage) commit(off uint64) {
	s.perform(&volume.Op{Kind: volume.OpWrite, Off: off, Len: ids.BlockSize, Data: slices.Repeat([]byte{'a'}, ids.BlockSize)})
	s.perform(&volume.Op{Kind: volume.OpFlush})
}

func (s *stage) trimAll() {
	for c := range uint64(wideChunks) {
		s.perform(&volume.Op{Kind: volume.OpZero, Off: c * wideChunk, Len: wideChunk})
	}
}

// resync starts the third store, and returns the traffic until it is in sync.
func (s *stage) resync() traffic {
	s.t.Helper()
	s.traffic = traffic{}
	s.servers[2].start()
	s.await("in sync", func() bool {
		return !slices.ContainsFunc(s.volume().Members, func(m *pb.Member) bool { return !m.InSync })
	})
	s.identical()
	return s.traffic
}

type lastReply struct{ *wire.Reply }

func (l *lastReply) Replies(rs []*wire.Reply) { l.Reply = rs[0] }

// identical checks that all stores have the same entries.
func (s *stage) identical() {
	s.t.Helper()
	for _, c := range state.Chunks(s.kv, s.volume().Id) {
		var got [hosts]lastReply
		for i, n := range s.servers {
			n.store.Submit([]*wire.Request{{Kind: wire.List, Flags: wire.FlagFrozen | wire.FlagRanges, Volume: ids.VolumeID(s.volume().Id),
				Chunk: ids.ChunkID(c.Id), Count: wideChunk / ids.BlockSize}}, &got[i])
			if len(got[i].Entries) == 0 || !slices.Equal(got[i].Entries, got[0].Entries) {
				s.t.Fatalf("chunk %d: %s has %v, and the first store %v", c.Index, n.name, got[i].Entries, got[0].Entries)
			}
		}
	}
}

func TestResyncOfTrimmedSpaceSendsRanges(t *testing.T) {
	s := wideStage(t)
	s.servers[2].stop()
	s.trimAll()
	s.commit(5 * ids.BlockSize)
	if got := s.resync(); got.bytes > 256<<10 || got.requests[wire.List] > 2*wideChunks || s.copies.charged > 4<<20 {
		t.Errorf("2 GiB of zeros took %+v, and the pacer was charged %d bytes", got, s.copies.charged)
	}
}

func TestResyncOfChunkWithManyEntries(t *testing.T) {
	s := wideStage(t)
	s.servers[2].stop()
	s.trimAll()
	for i := range uint64(200) {
		s.commit(i * 50 * ids.BlockSize)
	}
	if got := s.resync(); got.requests[wire.List] != 2*(wideChunks+16) {
		t.Errorf("one chunk should be listed in 16 parts: %+v", got)
	}
}

func TestResyncOfPartlyOverwrittenRange(t *testing.T) {
	s := wideStage(t)
	s.trimAll()
	s.commit(5 * ids.BlockSize)
	s.servers[2].stop()
	s.perform(&volume.Op{Kind: volume.OpZero, Off: 3 * ids.BlockSize, Len: 10 * ids.BlockSize})
	if got := s.resync(); got.requests[wire.Install] != 1 {
		t.Errorf("one trim took %+v", got)
	}
}

func TestAttachAfterTrimListsRanges(t *testing.T) {
	s := wideStage(t)
	s.trimAll()
	s.gates[0].kill()
	s.traffic = traffic{}
	s.do([]string{"attach", "host-1"})
	if got := s.traffic; s.gates[0].e.State() != volume.Serving || got.bytes > 8<<10 || got.requests[wire.Newer] != hosts {
		t.Errorf("%v after %+v", s.gates[0].e.State(), got)
	}
}
