// This file implements the fill load, which fills the stores until writes are refused.

package storm

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"

	"github.com/cairnstore/cairn/chaos/check"
	"github.com/cairnstore/cairn/internal/together"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	fillBytes   = 256 << 20 // per volume
	fillRequest = 8 << 20
	fillWriters = 8
)

func isFull(err error) bool { return status.Of(err) == status.NoSpace }

// fill repeatedly fills the stores until ctx ends: first with new blocks, then the space reserved
// for overwrites after a snapshot. Each write must succeed or be refused; none may hang waiting for
// free space.
func (p *play) fill(ctx context.Context) error {
	rng := rand.New(rand.NewPCG(p.x.Seed, 4000))
	for n := 1; ctx.Err() == nil; n++ {
		l := p.newLife(ctx, rng, "")
		var names []string
		for full := false; !full && l.err == nil && ctx.Err() == nil; {
			name := fmt.Sprintf("fill-%d-%d-%d", p.x.Number, n, len(names))
			l.volume("create", name, "--size", fmt.Sprint(fillBytes), "--replicas", fmt.Sprint(p.cfg.Scenario.Copies))
			refused := l.pour(name)
			p.filled.Refused += refused
			if full = refused > 0; full {
				p.filled.Full++
			} else if len(names) == 0 {
				l.volume("snapshot", "create", name, "--name", "full")
			}
			names = append(names, name)
		}
		if len(names) > 1 {
			p.filled.Refused += l.pour(names[0])
		}
		for _, name := range names {
			l.volume("detach", name, "--force")
			l.volume("rm", name, "--now")
		}
		if l.err != nil {
			return l.err
		}
	}
	return nil
}

// pour writes a whole volume and returns the number of refused writes.
func (l *life) pour(name string) int {
	var refused atomic.Int64
	data := bytes.Repeat([]byte(name), fillRequest/len(name)+1)[:fillRequest]
	var places []int64
	for off := int64(0); off < fillBytes; off += fillRequest {
		places = append(places, off)
	}
	l.use(name, func(d check.Device) error {
		for some := range slices.Chunk(places, fillWriters) {
			err := together.Do(some, func(off int64) error {
				_, err := d.WriteAt(data, off)
				if isFull(err) {
					refused.Add(1)
					return nil
				}
				return err
			})
			if err != nil {
				return fmt.Errorf("writes neither succeeded nor were refused: %w", err)
			}
		}
		return nil
	})
	return int(refused.Load())
}
