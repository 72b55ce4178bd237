package storm

import (
	"bytes"
	"context"
	"errors"
	"fmt"

	"github.com/cairnstore/cairn/chaos/check"
	"github.com/cairnstore/cairn/chaos/report"
)

// The load writes all its blocks over within seconds, and so mends what a merge, a compaction
// or a rebuild has lost. Cold blocks are written before a round's faults, and read after them.
const (
	coldBase   = 96 << 20
	coldBlocks = 256
)

// coldContent is what they hold in a round: each says which it is.
func coldContent(round int) (b []byte) {
	for i := range coldBlocks {
		b = fmt.Appendf(b, "%-*s", check.BlockBytes, fmt.Sprintf("cold block %d of round %d", i, round))
	}
	return b
}

func (p *play) writeCold(ctx context.Context) error {
	return p.onVolume(ctx, func(d check.Device) error { return d.WriteFUA(coldContent(p.x.Number), coldBase) })
}

func (p *play) readCold(ctx context.Context, host string) error {
	want := coldContent(p.x.Number)
	got := make([]byte, len(want))
	if err := p.onVolume(ctx, func(d check.Device) error { _, err := d.ReadAt(got, coldBase); return err }); err != nil {
		return err
	}
	for at := 0; at < len(want); at += check.BlockBytes {
		if !bytes.Equal(got[at:][:check.BlockBytes], want[at:][:check.BlockBytes]) {
			return broken{"P2", fmt.Errorf("a block that was flushed before the faults is lost: on %s, byte %d begins %q", host, coldBase+at, got[at:][:32])}
		}
	}
	return nil
}

// onVolume does something over a connection of its own, again if that is lost.
func (p *play) onVolume(ctx context.Context, do func(check.Device) error) (answer error) {
	ctx, cancel := context.WithTimeout(ctx, healWait)
	defer cancel()
	err := p.rig.Await(ctx, "the volume answers", func(ctx context.Context) (bool, string, error) {
		d, err := p.rig.dial(report.NewRecorder())(ctx)
		if err != nil {
			return false, "", err
		}
		answer = using(ctx, d, do)
		return !errors.Is(answer, check.ErrDisconnected), fmt.Sprint(answer), nil
	})
	if err = errors.Join(err, answer); err != nil {
		return clientError{fmt.Errorf("cold blocks: %w", err)}
	}
	return nil
}
