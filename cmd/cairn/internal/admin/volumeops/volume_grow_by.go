package volumeops

import (
	"context"
	"fmt"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// growBy adds bytes to a volume's size. It reads the size once and requests the sum, so a request
// that is retried cannot grow the volume twice. It never shrinks: if another client has meanwhile
// grown the volume beyond the sum, the metadata refuses the request.
func (s VolumeService) growBy(ctx context.Context, name string, bytes uint64) error {
	if bytes == 0 {
		return status.Errorf(status.Invalid, "the amount to add must be greater than 0")
	}
	v, err := s.Meta.Volume(ctx, name)
	if err != nil {
		return err
	}
	if err := CutOff(ctx, func() (*pb.Volume, error) { return s.Meta.Volume(ctx, v.Name) }); err != nil {
		return err
	}
	size := v.SizeBytes + bytes // after an overflow this is a shrink, which Grow refuses
	switch err := s.Grow(ctx, v.Name, size); {
	case status.Of(err) == status.Invalid, status.Of(err) == status.Conflict: // refused: nothing has changed
		return err
	case err != nil: // the volume may have grown nevertheless
		return fmt.Errorf("%w; to retry without growing the volume twice, use --size %d", err, size)
	}
	s.Say("volume %s grew from %s to %s", v.Name, ids.FormatSize(v.SizeBytes), ids.FormatSize(size))
	return nil
}
