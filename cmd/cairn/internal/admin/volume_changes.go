// This file lists the ranges of a volume that changed between two points in time.

package admin

import (
	"context"
	"errors"

	"github.com/cairnstore/cairn/proto/pb"
)

// CompareVolume names two points in time of a volume.
type CompareVolume struct {
	Volume   string
	From, To string // as in Changes
	Offset   uint64 // ranges that begin before it are left out
	Limit    int    // of the ranges; 0: none
}

// Changes is the JSON output of `cairn volume diff`.
type Changes struct {
	Volume    string  `json:"volume"`
	From      string  `json:"from"` // snapshot; empty to list all data
	To        string  `json:"to"`   // snapshot; empty for the volume's current state
	FromBytes uint64  `json:"fromSizeBytes"`
	ToBytes   uint64  `json:"toSizeBytes"`
	Changed   uint64  `json:"changedBytes"` // total length of the ranges
	Ranges    []Range `json:"ranges"`
	Next      uint64  `json:"nextOffset,omitempty"` // of the first range beyond the limit
}

// Range is a range of a volume's bytes.
type Range struct {
	Offset uint64 `json:"offset"`
	Length uint64 `json:"length"`
	Zero   bool   `json:"zero"` // the range now reads as zeros
}

var errEnoughRanges = errors.New("enough ranges are listed")

// Changes lists the ranges that were written between two points in time.
func (s VolumeService) Changes(ctx context.Context, r CompareVolume) (*Changes, error) {
	of, err := s.Meta.Volume(ctx, r.Volume)
	if err != nil {
		return nil, err
	}
	v := &Changes{Volume: r.Volume, From: r.From, To: r.To, ToBytes: of.SizeBytes, Ranges: []Range{}}
	for _, l := range of.Layers {
		if l.State != pb.LayerState_LAYER_STATE_SNAPSHOT {
			continue
		}
		if l.Name == v.From {
			v.FromBytes = l.SizeBytes
		}
		if l.Name == v.To {
			v.ToBytes = l.SizeBytes
		}
	}
	err = s.Diff(ctx, &pb.DiffRequest{Volume: r.Volume, From: r.From, To: r.To}, func(x *pb.Range) error {
		switch {
		case x.Offset < r.Offset:
		case r.Limit > 0 && len(v.Ranges) == r.Limit:
			v.Next = x.Offset
			return errEnoughRanges
		default:
			v.Ranges, v.Changed = append(v.Ranges, Range{x.Offset, x.Length, x.Zero}), v.Changed+x.Length
		}
		return nil
	})
	if err != nil && !errors.Is(err, errEnoughRanges) {
		return nil, err
	}
	return v, nil
}
