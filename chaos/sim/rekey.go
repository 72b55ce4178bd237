// This file simulates key rotation, including interrupted rotations. The header, the writer and the
// metadata must agree on the keys afterwards.

package sim

import (
	"slices"
	"time"

	"github.com/cairnstore/cairn/chunk/cipher"
	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// rekeys periodically gives the volume a new encryption key, as chunk/gateway does. A volume that
// began unencrypted gets its first key this way.
func (s *secrets) rekeys() {
	s.w.after(time.Duration(500+s.rng.IntN(8_000))*ms, func() {
		if s.w.load.over() {
			return
		}
		s.rekeys()
		if a := s.w.operator.serving(); a != nil && a.g.pausedUntil <= s.w.now && !a.rekeying {
			r := &rekey{simHeader: simHeader{a}, by: secretNames[s.rng.IntN(len(secretNames))], left: s.rng.IntN(8), ends: s.rng.IntN(2) == 0}
			s.w.spawn(a.g.later, r.run)
		}
	})
}

// rekey is one key rotation. In addition to the run's faults, half of all rotations are interrupted
// at one of their four header writes: either the write is refused or the epoch ends.
type rekey struct {
	simHeader
	by   string
	left int  // writes before the interruption
	ends bool // end the epoch instead of refusing the write

	from    ids.Version // reserved for the new key
	written bool        // the header has changed
}

var _ cipher.Writer = (*rekey)(nil)

func (r *rekey) run() {
	a, w := r.a, r.a.g.w
	a.rekeying = true
	defer func() { a.rekeying = false }()
	if a.e.MayRenew() != nil {
		return
	}
	o, plain := a.opener(), !a.e.Encrypts()
	o.Access = r
	key, err := o.NewKey(a.id, r.by)
	if err != nil || !r.announce(r.by) {
		return
	}
	err = key.Apply(r)
	if r.over() {
		return
	}
	if r.written && a.e.KeyFrom() != r.from {
		w.violate("encryption", "the header may use a key from version %v on, but the writer still uses the key from %v: %v", r.from, a.e.KeyFrom(), err)
	}
	if err != nil && plain {
		r.announce("")
	}
	if err != nil {
		return
	}
	w.note(a.g.name, "rekeyed", r.from.String, uint64(r.from))
	w.stats.Rekeyed++
	for _, win := range windows {
		a.step(&volume.Submit{Ops: []*volume.Op{{Kind: volume.OpRenew, Off: win.first * ids.BlockSize, Len: win.count * ids.BlockSize, User: func(status.Kind) {}}}})
	}
	if h, err := o.Look(); err == nil {
		r.command(&pb.Command{Op: &pb.Command_RecordKeys{RecordKeys: &pb.RecordKeys{VolumeId: uint64(a.id), Epoch: a.epoch, Keys: h.WrappedBy(), Rewritten: true, KeyCheck: a.e.KeyCheck()}}})
	}
}

func (r *rekey) announce(by string) bool {
	return r.command(&pb.Command{Op: &pb.Command_BeginRekey{BeginRekey: &pb.BeginRekey{VolumeId: uint64(r.a.id), Epoch: r.a.epoch, WrappedBy: by}}})
}

// command runs a metadata command and reports whether it succeeded.
func (r *rekey) command(cmd *pb.Command) (ok bool) {
	r.wait(func(done func()) {
		r.a.g.agent.do(cmd, func(_ *pb.Result, err error) {
			ok = err == nil
			done()
		})
	})
	return ok && !r.over()
}

// WriteHeader implements cipher.Access.
func (r *rekey) WriteHeader(off uint64, b []byte) error {
	a := r.a
	if r.left--; r.left == -1 {
		a.g.w.note(a.g.name, "rekey interrupted", r.from.String, uint64(r.from))
		a.g.w.stats.RekeysCut++
		if !r.ends {
			return status.New(status.NoSpace, "no space for the header")
		}
		a.doomed = true
		a.g.later(time.Duration(a.g.w.secrets.rng.IntN(2000))*time.Microsecond, func() { a.step(&volume.Detach{Force: true}) })
	}
	err := r.simHeader.WriteHeader(off, b)
	r.written = r.written || err == nil
	return err
}

// Ahead implements cipher.Writer.
func (r *rekey) Ahead() ids.Version {
	r.from = r.a.e.Ahead()
	return r.from
}

// Renew implements cipher.Writer.
func (r *rekey) Renew(ring *cipher.Ring, from ids.Version) bool {
	r.a.ring = ring.Clone()
	if !r.a.e.Encrypts() {
		r.a.clearBelow = from
	}
	return r.a.e.Renew(ring, from)
}

// CancelRenew implements cipher.Writer.
func (r *rekey) CancelRenew() { r.a.e.CancelRenew() }

// Retry implements cipher.Writer.
func (r *rekey) Retry(error) bool { return r.a.g.w.sleep(unlockPause) && !r.over() }

// checkNamed checks that the metadata names every key of a header that a writer has just opened.
func (a *attachment) checkNamed(ring *cipher.Ring) {
	v := state.VolumeByID(a.g.w.meta.kv, uint64(a.id))
	if v.GetEpoch() != a.epoch || v.HolderSession == "" {
		return
	}
	for _, name := range ring.WrappedBy() {
		if name != v.WrappedBy && !slices.Contains(v.OtherKeys, name) {
			a.g.w.violate("encryption", "volume %s needs key %s, but the metadata names %s and %v", v.Name, name, v.WrappedBy, v.OtherKeys)
		}
	}
}
