package gateway

import (
	"context"
	"time"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/proto/ids"
)

// Cut is a Frozen without its marks.
//
// Deprecated: Use [Frozen].
type Cut struct {
	Volume ids.VolumeID
	Layer  ids.LayerID
	Size   uint64
	Held   bool
	For    time.Duration
}

// PrepareCut prepares a snapshot whose owner is not known.
//
// Deprecated: Use [Gateway.PrepareFreeze].
func (g *Gateway) PrepareCut(ctx context.Context, name string) error {
	return g.PrepareFreeze(ctx, name, nil)
}

// HoldCut holds a volume's new writes and returns once all earlier writes are durable.
//
// Deprecated: Use [Gateway.Freeze].
func (g *Gateway) HoldCut(ctx context.Context, name string, hold time.Duration) (*Cut, error) {
	return cutOf(g.Freeze(ctx, name, hold))
}

// ReleaseCut resumes the writes that HoldCut held.
//
// Deprecated: Use [Gateway.ReleaseFreeze].
func (g *Gateway) ReleaseCut(ctx context.Context, name string) (*Cut, error) {
	return cutOf(g.ReleaseFreeze(ctx, name))
}

func cutOf(f *Frozen, err error) (*Cut, error) {
	if err != nil {
		return nil, err
	}
	return &Cut{Volume: f.Volume, Layer: f.Layer, Size: f.Size, Held: f.Held, For: f.For}, nil
}

// SubmitCorked submits ops. It returns nil, which tells the caller that no disk needs uncorking.
//
// Deprecated: Use [Volume.Submit].
func (v *Volume) SubmitCorked(ops []*volume.Op) disk.Corker {
	v.Submit(ops)
	return nil
}

// applyDeprecated lets each deprecated callback stand in for a replacement that is not set.
func (c *Config) applyDeprecated() {
	if c.FillRenew == nil {
		c.FillRenew = c.Say
	}
	if c.OnRenewed == nil {
		c.OnRenewed = c.Heard
	}
	if c.OnClosed == nil {
		c.OnClosed = c.Gone
	}
}
