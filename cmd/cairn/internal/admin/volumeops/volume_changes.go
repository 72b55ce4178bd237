// This file lists the ranges of a volume that changed between two points in time.

package volumeops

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
	_ struct{} `doc:"the ranges of a volume that changed between two points in time"`

	Volume    string  `json:"volume" doc:"name of the volume"`
	From      string  `json:"from" doc:"the earlier snapshot; empty if all data is listed"`
	To        string  `json:"to" doc:"the later snapshot; empty for the current state"`
	FromBytes uint64  `json:"fromSizeBytes" doc:"size of the volume at the earlier time"`
	ToBytes   uint64  `json:"toSizeBytes" doc:"size of the volume at the later time"`
	Changed   uint64  `json:"changedBytes" doc:"total length of the listed ranges"`
	Ranges    []Range `json:"ranges" doc:"the ranges, in order"`
	Next      uint64  `json:"nextOffset,omitempty" doc:"offset of the next page; absent on the last one"`
}

// Range is a range of a volume's bytes.
type Range struct {
	_ struct{} `doc:"a range of a volume's bytes"`

	Offset uint64 `json:"offset" doc:"offset in the volume, in bytes"`
	Length uint64 `json:"length" doc:"length in bytes"`
	Zero   bool   `json:"zero" doc:"whether it now reads as zeros"`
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
			v.Ranges, v.Changed = append(v.Ranges, Range{Offset: x.Offset, Length: x.Length, Zero: x.Zero}), v.Changed+x.Length
		}
		return nil
	})
	if err != nil && !errors.Is(err, errEnoughRanges) {
		return nil, err
	}
	return v, nil
}
