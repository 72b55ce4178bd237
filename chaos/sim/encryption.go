// This file simulates encrypted volumes and checks that no nonce is reused.

package sim

import (
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/cairnstore/cairn/chunk/cipher"
	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/proto/wire"
)

// secrets holds the state of a run with an encrypted volume: the vault that unwraps its keys, and
// the check that no key ever encrypts two plaintexts with the same nonce.
type secrets struct {
	w    *world
	rng  *rand.Rand // source of keys and header rows
	pads map[[16]byte]written
}

// written identifies a block that was sent encrypted.
type written struct {
	volume  ids.VolumeID
	chunk   ids.ChunkID
	block   ids.Block
	version ids.Version
	sum     uint32
	tag     wire.Tag
}

const (
	headerWait  = 30 * time.Second
	unlockPause = 200 * ms
)

// secretNames are the names of the keys that may wrap the volume's key.
var secretNames = [...]string{"sim", "other"}

// beginsPlain reports whether the volume starts unencrypted and is encrypted by its first rekey.
func (s *secrets) beginsPlain() bool { return s.w.cfg.Seed%12 == 11 }

func newSecrets(w *world) *secrets {
	return &secrets{w: w, rng: rand.New(rand.NewPCG(w.cfg.Seed, 4)), pads: map[[16]byte]written{}}
}

// unlock opens the keys of an attachment, as chunk/gateway does.
func (a *attachment) unlock(wrappedBy string) {
	w := a.g.w
	if !a.e.Locked() {
		return
	}
	o := a.opener()
	row := o.NewRow(ids.MakeVersion(ids.Epoch(a.epoch), 0))
	w.spawn(a.g.later, func() {
		for !a.dead && a.e.State() != volume.Ended {
			keys, err := a.openKeys(o, wrappedBy, row)
			if err == nil {
				if keys.Own != nil {
					a.ring = keys.Own.Clone()
				}
				a.step(keys)
				a.recordKeyCheck()
				return
			}
			if status.Of(err) == status.Corrupt && strings.Contains(err.Error(), "the encryption header of volume") {
				w.violate("encryption", "a header that nobody has tampered with is refused: %v", err)
			}
			if status.Of(err) == status.Fenced && !a.dead && a.e.State() != volume.Ended {
				w.violate("P4", "epoch %d has two writers: %v", a.epoch, err)
			}
			a.step(&volume.Locked{Why: err.Error(), NoRoom: status.Of(err) == status.NoSpace})
			if !w.sleep(unlockPause) {
				return
			}
		}
	})
}

// recordKeyCheck has the metadata require the header that a writer has just authenticated.
func (a *attachment) recordKeyCheck() {
	v, check := state.VolumeByID(a.g.w.meta.kv, uint64(a.id)), a.e.KeyCheck()
	if check != nil && !a.dead && !slices.Equal(check, v.GetKeyCheck()) {
		op := &pb.RecordKeys{VolumeId: uint64(a.id), Epoch: a.epoch, PartlyPlain: v.GetPartlyPlain(), KeyCheck: check}
		a.g.agent.do(&pb.Command{Op: &pb.Command_RecordKeys{RecordKeys: op}}, func(*pb.Result, error) {}) // a later writer makes up for a failure
	}
}

func (a *attachment) openKeys(o *cipher.Opener, wrappedBy string, row *cipher.Row) (_ *volume.Keys, err error) {
	keys := &volume.Keys{Origins: map[ids.VolumeID]*cipher.Ring{}}
	o.Readable = func(own *cipher.Ring) {
		a.checkNamed(own)
		a.step(&volume.Keys{Own: own, Origins: keys.Origins, Pending: true})
	}
	for _, s := range slices.Backward(a.e.Sealed()) {
		o.Plain, o.KeyCheck = s.Plain, s.KeyCheck
		if s.Origin == 0 {
			keys.Own, err = o.Own(s.Volume, wrappedBy, row)
		} else {
			keys.Origins[s.Volume], err = o.Origin(s.Volume, s.Origin)
		}
		if err != nil {
			return nil, err
		}
	}
	return keys, nil
}

func (a *attachment) opener() *cipher.Opener {
	own := a.e.Own()
	return &cipher.Opener{Access: simHeader{a}, Vault: simVault{a.g.w}, Bytes: chunkBytes, Plain: own.Plain, KeyCheck: own.KeyCheck, Random: func(b []byte) {
		for i := range b {
			b[i] = byte(a.g.w.secrets.rng.Uint32())
		}
	}}
}

// simHeader reads and writes encryption headers through an engine while the simulation continues.
type simHeader struct{ a *attachment }

// ReadHeader implements cipher.Access.
func (h simHeader) ReadHeader(origin int, off uint64, b []byte) error {
	return h.do(&volume.Op{Kind: volume.OpRead, Origin: origin, Data: b}, off)
}

// WriteHeader implements cipher.Access.
func (h simHeader) WriteHeader(off uint64, b []byte) error {
	return h.do(&volume.Op{Kind: volume.OpWrite, FUA: true, Data: b}, off)
}

func (h simHeader) do(op *volume.Op, off uint64) error {
	a, k := h.a, status.Unavailable
	op.Header, op.Off, op.Len = true, uint64(ids.HeaderChunk)*chunkBytes+off, uint64(len(op.Data))
	h.wait(func(done func()) {
		op.User = func(got status.Kind) {
			k = got
			done()
		}
		a.step(&volume.Submit{Ops: []*volume.Op{op}})
	})
	return status.New(k, "cannot read or write the header")
}

// over reports whether the attachment, or the run, has ended.
func (h simHeader) over() bool {
	return h.a.dead || h.a.e.State() == volume.Ended || h.a.g.w.running.over
}

// wait calls begin and suspends the running process until it completes or the attachment or run
// ends.
func (h simHeader) wait(begin func(done func())) {
	var wake func()
	done := false // not a loop variable, of which each iteration has its own
	for !done && !h.over() {
		h.a.g.w.await(headerWait, func(answer func()) {
			first := wake == nil
			if wake = answer; first {
				begin(func() {
					done = true
					h.a.g.later(0, wake)
				})
			}
		})
	}
}

// simVault is a toy vault that XORs keys. It is sometimes slow and sometimes fails.
type simVault struct{ w *world }

// Wrap implements cipher.Vault.
func (v simVault) Wrap(name string, key []byte) ([]byte, error) { return v.Unwrap(name, key) }

// Unwrap implements cipher.Vault.
func (v simVault) Unwrap(name string, b []byte) ([]byte, error) {
	if r := v.w.secrets.rng; r.IntN(4) == 0 {
		v.w.sleep(time.Duration(r.IntN(300)) * ms)
		if r.IntN(4) == 0 {
			return nil, status.New(status.Timeout, "the vault does not respond")
		}
	}
	b = slices.Clone(b)
	for i := range b {
		b[i] ^= name[0]
	}
	return b, nil
}

// leaves checks every write, first or repeated, that an encrypted volume sends to a store. It
// derives the keystream from plaintext and ciphertext, so it does not rely on what the product
// reports about its nonces.
func (s *secrets) leaves(a *attachment, q *wire.Request) {
	if s == nil || q.Kind != wire.Write {
		return
	}
	if q.Tags == nil {
		if !a.e.Encrypts() || q.Version < a.clearBelow {
			return
		}
		if c := state.ChunkAt(s.w.meta.kv, uint64(q.Volume), uint32(ids.HeaderChunk)); c == nil || c.Id != uint64(q.Chunk) {
			s.w.violate("encryption", "blocks %d+%d of chunk %d of volume %d are sent unencrypted", q.Block, q.Count, q.Chunk, q.Volume)
		}
		return
	}
	for i := range q.Tags {
		b, text := q.Block+ids.Block(i), q.Data[i*ids.BlockSize:(i+1)*ids.BlockSize]
		plain := slices.Clone(text)
		if !a.ring.Open(q.Chunk, b, q.Version, &q.Tags[i], plain) {
			s.w.violate("encryption", "cannot decrypt block %d of chunk %d as sent at version %v", b, q.Chunk, q.Version)
			return
		}
		var pad [16]byte
		for k := range pad {
			pad[k] = text[k] ^ plain[k]
		}
		is := written{q.Volume, q.Chunk, b, q.Version, wire.Checksum(text), q.Tags[i]}
		if was, used := s.pads[pad]; used && was != is {
			s.w.violate("encryption", "two plaintexts were encrypted with the same keystream: %+v and %+v", was, is)
			return
		}
		s.pads[pad] = is
		s.w.stats.Sealed++
	}
}
