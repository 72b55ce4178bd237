package storm

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cairnstore/cairn/chaos/check"
	"github.com/cairnstore/cairn/chaos/storm/report"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/status"
)

// The load overwrites all its blocks within seconds, which would hide data lost by a merge, a
// compaction or a rebuild. Cold blocks are therefore written before a round's faults and read after
// them. Some are zeroed once in between, and their old data must not reappear.
const (
	coldBase   = 96 << 20
	coldBlocks = 2048 // enough to fill whole log segments, which then stay untouched
	coldZeroed = 64   // at most, starting in the middle
	coldMiddle = coldBlocks / 2 * check.BlockBytes
	coldEvery  = 500 * time.Millisecond
)

// coldContent returns the content of the cold blocks in a round. Each block identifies itself.
func coldContent(round int) (b []byte) {
	for i := range coldBlocks {
		b = fmt.Appendf(b, "%-*s", check.BlockBytes, fmt.Sprintf("cold block %d of round %d", i, round))
	}
	return b
}

func (p *play) writeCold(ctx context.Context) error {
	return p.onVolume(ctx, func(d check.Device) error { return d.WriteFUA(coldContent(p.x.Number), coldBase) })
}

// thinCold durably zeroes one cold block after another while faults are being injected.
func (p *play) thinCold(ctx, storm context.Context) error {
	for p.zeroed.Load() < coldZeroed && linux.Sleep(storm, coldEvery) == nil {
		losses := p.clients.lossesEnded.Load()
		err := p.onVolume(ctx, func(d check.Device) error {
			return cmp.Or(d.WriteZeroes(coldBase+coldMiddle+p.zeroed.Load()*check.BlockBytes, check.BlockBytes), d.Flush())
		})
		if err == nil {
			p.zeroed.Add(1)
		} else if !errors.Is(err, status.IO) || p.clients.lossesBegun.Load() == losses {
			return err
		}
	}
	return nil
}

func (p *play) readCold(ctx context.Context, host string) error {
	got := make([]byte, coldBlocks*check.BlockBytes)
	if err := p.onVolume(ctx, func(d check.Device) error { _, err := d.ReadAt(got, coldBase); return err }); err != nil {
		return err
	}
	return p.judgeCold(got, host)
}

// judgeCold checks the cold blocks read from a host. The next block to be zeroed may already be
// zero.
func (p *play) judgeCold(got []byte, host string) error {
	want, zeroed := coldContent(p.x.Number), int(p.zeroed.Load())*check.BlockBytes
	clear(want[coldMiddle:][:zeroed])
	if next := coldMiddle + zeroed; got[next] == 0 {
		clear(want[next:][:check.BlockBytes])
	}
	for at := 0; at < len(want); at += check.BlockBytes {
		if !bytes.Equal(got[at:][:check.BlockBytes], want[at:][:check.BlockBytes]) {
			return broken{"P2", fmt.Errorf("flushed data was lost in a block that was not written since: on %s, the block at byte %d starts with %q", host, coldBase+at, got[at:][:32])}
		}
	}
	return nil
}

// onVolume calls do on a new connection to the volume, and retries if the connection is lost.
func (p *play) onVolume(ctx context.Context, do func(check.Device) error) (answer error) {
	ctx, cancel := context.WithTimeout(ctx, healWait)
	defer cancel()
	err := p.rig.Await(ctx, "the volume responds", func(ctx context.Context) (bool, string, error) {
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
