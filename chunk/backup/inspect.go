// This file helps a caller to decide whether to open or to create a repository, and with what.

package backup

import (
	"context"

	"github.com/cairnstore/cairn/proto/status"
)

// Inspect reports whether a bucket holds a repository, and whether that is encrypted. It fails if the
// bucket holds something else, and changes nothing.
func Inspect(ctx context.Context, b Bucket) (exists, encrypted bool, err error) {
	rec, err := findRecord(ctx, b)
	if rec, err = orHidden(ctx, b, rec, err); status.Of(err) == status.NotFound {
		return false, false, checkEmpty(ctx, b)
	}
	return err == nil, err == nil && rec.encrypted(), err
}

// FormatOf returns the format and the ID of the repository in a bucket. It needs no key.
func FormatOf(ctx context.Context, b Bucket) (format int, id string, err error) {
	rec, err := findRecord(ctx, b)
	if err != nil {
		return 0, "", err
	}
	return rec.Version, rec.ID, nil
}

// IsRecovery reports whether the text given in advance is a recovery phrase, possibly mistyped.
func (p *Passphrase) IsRecovery() bool { return p != nil && isRecovery(p.Text) }
