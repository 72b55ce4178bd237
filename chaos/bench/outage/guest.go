// This file provides simple clients, for the outages whose result depends on the exact mix of requests.

package outage

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/cairnstore/cairn/chaos/check"
	"github.com/cairnstore/cairn/chaos/rig/traffic"
)

// The clients work behind the area of the verified load. Each block there always gets the same content,
// which starts with blockMark, so any read can be checked.
const (
	guestBase  = 1 << 30
	guestBytes = 32 << 20
	blockMark  = "cairn outage"
)

func marked(block []byte) bool { return bytes.HasPrefix(block, []byte(blockMark)) }

// content returns n bytes of the volume, from guestBase+off.
func content(off, n int64) []byte {
	p := make([]byte, n)
	for at := int64(0); at < n; at += check.BlockBytes {
		binary.LittleEndian.PutUint64(p[at+int64(copy(p[at:], blockMark)):], uint64(off+at))
	}
	return p
}

// A request is the n-th step of a client.
type request func(dev check.Device, n int64) error

// scattered returns the offset of a client's n-th block. The stride is odd, so it visits every block.
func scattered(n int64) int64 { return n * 2731 * check.BlockBytes % guestBytes }

func write(dev check.Device, n int64) error {
	_, err := dev.WriteAt(content(scattered(n), check.BlockBytes), guestBase+scattered(n))
	return err
}

func commit(dev check.Device, n int64) error {
	if err := write(dev, n); err != nil {
		return err
	}
	return dev.Flush()
}

func stream(dev check.Device, n int64) error {
	off := n * pieceBytes % guestBytes
	_, err := dev.WriteAt(content(off, pieceBytes), guestBase+off)
	return err
}

func read(dev check.Device, n int64) error {
	p := make([]byte, check.BlockBytes)
	if _, err := dev.ReadAt(p, guestBase+scattered(n)); err != nil {
		return err
	}
	if !bytes.Equal(p, content(scattered(n), check.BlockBytes)) {
		return fmt.Errorf("the block at byte %d has wrong contents", guestBase+scattered(n))
	}
	return nil
}

// reread reads one block again and again, so that it stays cached.
func reread(dev check.Device, _ int64) error { return read(dev, 0) }

// writeContent writes and flushes the first n bytes from guestBase.
func writeContent(ctx context.Context, uri string, n int64) error {
	return writeEvery(ctx, uri, n, pieceBytes, pieceBytes)
}

// writeEvery writes size bytes at each multiple of stride in the first n bytes from guestBase, and flushes.
func writeEvery(ctx context.Context, uri string, n, stride, size int64) error {
	return connected(ctx, uri, func(dev check.Device) error {
		for off := int64(0); off < n; off += stride {
			if _, err := dev.WriteAt(content(off, size), guestBase+off); err != nil {
				return err
			}
		}
		return dev.Flush()
	})
}

// A client sends one request at a time on its own connection, with a pause after each.
type client struct {
	do    request
	pause time.Duration
}

// repeat sends requests until ctx ends, and waits for the last one. It returns their latencies, ascending.
func (l *lab) repeat(ctx context.Context, dev check.Device, c client) (ms []float64, err error) {
	s, err := traffic.Pace{Pause: c.pause}.Repeat(ctx, func(n int64) error { return c.do(dev, n) })
	l.requests.Add(int64(len(s.Ms)))
	return s.Ms, err
}

func fromMs(ms float64) time.Duration { return time.Duration(ms * float64(time.Millisecond)) }

// run sends requests for a time, and waits for the last one. It returns their number and longest latency.
func (l *lab) run(ctx context.Context, uri string, c client, length time.Duration) (n int64, longest time.Duration, err error) {
	ctx, cancel := context.WithTimeout(ctx, length+settleMaxFor)
	defer cancel()
	var ms []float64
	err = connected(ctx, uri, func(dev check.Device) (err error) {
		sending, stop := context.WithTimeout(ctx, length)
		defer stop()
		ms, err = l.repeat(sending, dev, c)
		return errors.Join(err, ctx.Err())
	})
	return int64(len(ms)), fromMs(quantile(ms, 1)), err
}

// connected calls use with a new connection. The end of ctx closes that, which fails a request that hangs.
func connected(ctx context.Context, uri string, use func(check.Device) error) error {
	dev, err := check.NBD(uri, nil)(ctx)
	if err != nil {
		return err
	}
	closeOnce := sync.OnceValue(dev.Close)
	defer context.AfterFunc(ctx, func() { _ = closeOnce() })() // the call below returns its error
	return errors.Join(use(dev), closeOnce())
}
