package cipher

import (
	"github.com/cairnstore/cairn/proto/ids"
)

// Rekey is a new key for a volume that its writer serves.
type Rekey struct{ s *session }

// Writer is the side of a rekey that encrypts: chunk/volume's engine, behind its shell.
type Writer interface {
	// Ahead reserves a version: no data is written there or above until Renew or CancelRenew.
	Ahead() ids.Version
	Renew(ring *Ring, from ids.Version) bool
	CancelRenew()
	// Retry pauses after a failed write of the header; false: the writer's epoch is over.
	Retry(err error) bool
}

// NewKey draws a key and has it wrapped. It changes nothing, so that a refusal leaves the volume
// as it is.
func (o *Opener) NewKey(volume ids.VolumeID, wrappedBy string) (*Rekey, error) {
	s, err := o.open(volume)
	if err != nil {
		return nil, err
	}
	if err := s.addKey(wrappedBy); err != nil {
		return nil, err
	}
	return &Rekey{s}, s.checkRoom()
}

// Chained reports whether the key needs version 2 of the header.
func (k *Rekey) Chained() bool { return k.s.header.Version == chained }

// Apply writes the key to the header, and has the writer use it. A plain volume is encrypted from
// there on. The header and the writer never disagree: after an error either the header is
// unchanged, or the writer's epoch is over.
func (k *Rekey) Apply(w Writer) error {
	s := k.s
	row := s.opener.NewRow(w.Ahead())
	if s.header.Last() == 1 {
		s.header.PlainBelow = row.From
	}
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
