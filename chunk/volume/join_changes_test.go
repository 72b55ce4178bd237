package volume_test

import (
	"testing"
	"time"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// missWrite cuts the power of the third store, which then misses a write to chunk 3.
func (s *stage) missWrite() {
	n := s.servers[2]
	n.stop()
	n.disk = n.disk.Crash(1, 0)
	n.boots++
	s.commit(3 * wideChunk)
}

// tamperWith changes the store's replies of one kind.
func (n *server) tamperWith(kind wire.Kind, change func(*wire.Reply)) {
	n.tamper = func(r *wire.Reply) {
		if r.Kind == kind {
			change(r)
		}
	}
}

func TestResyncComparesOnlyChangedChunks(t *testing.T) {
	s := wideStage(t)
	for range 2 {
		s.perform(&volume.Op{Kind: volume.OpZero, Off: 9 * wideChunk, Len: ids.BlockSize}) // lost with the power
		s.missWrite()
		if got := s.resync(); got.requests[wire.Digest] > 2*4 || got.requests[wire.Chunks] != 2 {
			t.Errorf("%+v, want at most four chunks compared", got)
		}
	}
}

func TestResyncComparesAllChunksInDoubt(t *testing.T) {
	for name, meanwhile := range map[string]func(*stage, *server){
		"new epoch": func(s *stage, _ *server) {
			s.gates[0].kill()
			s.do([]string{"attach", "host-1"})
		},
		"merge": func(s *stage, _ *server) {
			s.smallSnapshot()
			s.deleteSmallSnapshot()
		},
		"unfinished join": func(s *stage, n *server) {
			s.copies.wait = true
			n.start()
			s.await("listed", func() bool { return s.traffic.requests[wire.List] > 0 })
			n.stop()
			s.pass(time.Second)
			s.copies.wait = false
		},
		"missed comparison": func(s *stage, _ *server) { s.pass(wideChunks * 11 * time.Second) },
		"two restarts": func(_ *stage, n *server) {
			n.start()
			n.stop()
		},
		"restored image": func(_ *stage, n *server) {
			n.tamperWith(wire.Seal, func(r *wire.Reply) {
				runs := r.Runs()
				runs.PreviousEnd /= 2
				r.SetRuns(runs)
			})
		},
		"poison": func(_ *stage, n *server) {
			n.tamperWith(wire.Damaged, func(r *wire.Reply) { r.Entries = []wire.Entry{{Kind: wire.EntryPoison}} })
		},
		"failed list": func(s *stage, _ *server) {
			s.servers[0].tamperWith(wire.Chunks, func(r *wire.Reply) { r.Status, r.Digests = status.Unavailable, nil })
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := wideStage(t)
			s.missWrite()
			meanwhile(s, s.servers[2])
			if got := s.resync(); got.requests[wire.Digest] < 2*wideChunks {
				t.Errorf("%+v, want all chunks compared", got)
			}
		})
	}
}

// The third store fails a read, and is repaired without a flush.
func TestResyncAfterRepairComparesAllChunks(t *testing.T) {
	s := wideStage(t)
	s.gates[0].kill()
	s.gates[0].host = "host-3"
	s.attach(s.gates[0])
	s.pass(time.Second)
	s.servers[2].tamperWith(wire.Read, func(r *wire.Reply) { r.Status = status.Corrupt })
	s.perform(&volume.Op{Kind: volume.OpRead, Len: ids.BlockSize, Data: make([]byte, ids.BlockSize)})
	s.pass(time.Second)
	s.missWrite()
	if got := s.resync(); got.requests[wire.Digest] < 2*wideChunks {
		t.Errorf("%+v, want all chunks compared", got)
	}
}
