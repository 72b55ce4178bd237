package cipher

import (
	"github.com/cairnstore/cairn/proto/ids"
)

// Rekey is a prepared key rotation for an attached volume.
type Rekey struct{ s *session }

// Writer is the encrypting side of a rekey: the engine of chunk/volume, wrapped by the gateway.
type Writer interface {
	// Ahead reserves a version. No data is written at or above it until Renew or CancelRenew.
	Ahead() ids.Version
	Renew(ring *Ring, from ids.Version) bool
	CancelRenew()
	// Retry pauses after a failed header write. It returns false if the writer's epoch has ended.
	Retry(err error) bool
}

// NewKey generates and wraps a new key. It writes nothing, so an error leaves the volume unchanged.
func (o *Opener) NewKey(volume ids.VolumeID, wrappedBy string) (*Rekey, error) {
	s, err := o.open(volume, 0)
	if err != nil {
		return nil, err
	}
	if err := s.addKey(wrappedBy); err != nil {
		return nil, err
	}
	return &Rekey{s}, s.checkRoom()
}

// Apply writes the key to the header and switches the writer to it. An unencrypted volume is
// encrypted from then on. The header and the writer never disagree: after an error, either the
// header is unchanged or the writer's epoch has ended.
func (k *Rekey) Apply(w Writer) error {
	s := k.s
	row := s.opener.NewRow(w.Ahead())
	k.startAt(row)
	for {
		ring, err := s.commit(row)
		switch {
		case err == nil:
			w.Renew(ring, row.From)
			return nil
		case !s.blocks.written:
			w.CancelRenew()
			return err
		case !w.Retry(err):
			return err
		}
	}
}

// startAt records that the blocks before row are unencrypted, if this is the volume's first key.
func (k *Rekey) startAt(row *Row) {
	if h := k.s.header; h.Last() == 1 {
		h.PlainBelow, h.WasPlain = row.From, true
	}
}
