package volume

import (
	"testing"
	"time"

	"github.com/cairnstore/cairn/chunk/cipher"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// A clone takes a missing block for a hole only on a replica of a generation that it trusts.

// trustingClone returns a clone that trusts the generations of all its sources.
func trustingClone(t *testing.T) *world {
	_, w, _ := cloned(t, 1)
	if w.settleFor(time.Second); w.firstSource().generation == 0 {
		w.fail("no generation is trusted")
	}
	return w
}

func (w *world) firstSource() *source { return w.e.origins[0].chunks[0].sources[0] }

func TestTrustDoesNotPassToAnotherReplica(t *testing.T) {
	for name, change := range map[string]func(*pb.OriginState){
		"incarnation": func(s *pb.OriginState) { s.Volume.Members[0].Incarnation++ },
		"chunk":       func(s *pb.OriginState) { s.Chunks[0].Id += 50 },
	} {
		w := trustingClone(t)
		states := w.originStates()
		change(states[0])
		if w.step(&Origins{States: states}); w.firstSource().generation != 0 {
			t.Errorf("another %s is trusted", name)
		}
	}
}

func TestGenerationsOfAnotherIncarnationAreNotTrusted(t *testing.T) {
	w := trustingClone(t)
	s := w.stores[w.firstSource().r.index]
	s.incarnation++
	w.restart(w.firstSource().r.index)
	if w.settleFor(time.Second); w.firstSource().gen == s.gen {
		w.fail("the generation is trusted")
	}
}

func TestAttestationMustDescribeTheListedReplica(t *testing.T) {
	const attested = 77
	for name, x := range map[string]struct {
		change func(*attestation)
		taken  bool
	}{
		"current":             {func(*attestation) {}, true},
		"earlier connection":  {func(a *attestation) { a.gen-- }, false},
		"earlier incarnation": {func(a *attestation) { a.incarnation-- }, false},
		"without the chunk":   {func(a *attestation) { clear(a.generations) }, false},
	} {
		w := trustingClone(t)
		o, s := w.e.origins[0], w.firstSource()
		a := &attestation{by: s.r, gen: s.gen, incarnation: s.incarnation, volume: o.volume, call: &MetaCall{Look: true},
			generations: map[ids.ChunkID]uint64{o.chunks[0].id: attested}}
		x.change(a)
		want := s.generation
		if x.taken {
			want = attested
		}
		w.e.attested = append(w.e.attested, a)
		if w.step(&Origins{States: w.originStates(), Call: a.call}); w.firstSource().generation != want {
			t.Errorf("%s: generation %d is trusted, want %d", name, w.firstSource().generation, want)
		}
	}
}

// firstRing returns the keys of volume 1, whose blocks may be unencrypted below a version.
func firstRing(t *testing.T, plainBelow ids.Version) *cipher.Ring {
	ring, err := cipher.NewRing(1, &cipher.Header{PlainBelow: plainBelow, Rows: []cipher.Row{{From: plainBelow, Key: 1}}}, testKeys)
	if err != nil {
		t.Fatal(err)
	}
	return ring
}

func TestCloneRefusesPlaintextFromEncryptedOrigin(t *testing.T) {
	w := trustingClone(t)
	w.e.crypt.origins = map[ids.VolumeID]*cipher.Ring{1: firstRing(t, 0)}
	var got []status.Kind
	w.peek(0, &got)
	if w.until("answered", w.idle); got[0] != status.IO {
		w.fail("the read was answered %v", got[0])
	}
}

// A block from before the volume was encrypted has no tag, so only its checksum protects it.
func TestUnencryptedBlockOfEncryptedVolumeIsChecked(t *testing.T) {
	for flip, want := range map[byte]bool{0: true, 1: false} {
		data := ones(ids.BlockSize)
		rep := &wire.Reply{Data: data, Entries: []wire.Entry{{Kind: wire.EntryData, Version: 5, Sum: wire.BlockSum(1, 1, 0, 0, 5, data)}}}
		data[9] ^= flip
		if got := new(Engine).open(firstRing(t, 10), 1, &wire.Request{Chunk: 1}, rep); got != want {
			t.Errorf("with %d flipped bits it is accepted: %v", flip, got)
		}
	}
}

func TestClonePassesOverSourceWithBadReply(t *testing.T) {
	for name, spoil := range map[string]func(*wire.Reply){
		"no entries": func(r *wire.Reply) { r.Entries = nil },
		"wrong data": func(r *wire.Reply) { r.Data[0]++ },
	} {
		t.Run(name, func(t *testing.T) {
			o, w, want := cloned(t, 1)
			w.settleFor(time.Second)
			spoiled := false
			for _, s := range o.stores {
				s.tamper = func(_ *wire.Request, r *wire.Reply) {
					if r.Kind == wire.Read && !spoiled {
						spoiled = true
						spoil(r)
					}
				}
			}
			if w.reads(0, ids.BlockSize, want); !spoiled {
				t.Error("no source was read")
			}
		})
	}
}
