package volumeops

import (
	"errors"
	"io"
	"testing"
)

func TestDirectReadIsOfOneInstantOrFails(t *testing.T) {
	for what, c := range map[string]struct {
		counts  []writeCount // the last one stays
		changed bool
		want    error
		passes  int64
	}{
		"idle":                     {[]writeCount{{epoch: 1, writes: 7}}, false, nil, 1},
		"written":                  {[]writeCount{{epoch: 1, writes: 7}, {epoch: 1, writes: 8}}, true, errWritten, 0},
		"host restarted":           {[]writeCount{{epoch: 1}, {}, {epoch: 2}}, false, nil, 0},
		"written in another epoch": {[]writeCount{{epoch: 1}, {epoch: 3}}, true, errWritten, 0},
		"no count":                 {[]writeCount{{}}, false, errWritten, 0},
	} {
		dev := &sparseDevice{size: 4 * ImagePiece, blocks: []uint64{ImagePiece, 3 * ImagePiece}}
		count := func() writeCount {
			now := c.counts[0]
			c.counts = c.counts[min(1, len(c.counts)-1):]
			return now
		}
		err := readUnwritten(t.Context(), dev, count, func(r Reader) error {
			err := stream(t.Context(), io.Discard, r, HiddenProgress{})
			if c.changed {
				dev.blocks[1] = 2 * ImagePiece // the same bytes in another piece
			}
			return err
		})
		if !errors.Is(err, c.want) || c.passes > 0 && dev.reads.Load() != 2*c.passes {
			t.Errorf("%s: %v after %d reads", what, err, dev.reads.Load())
		}
	}
}
