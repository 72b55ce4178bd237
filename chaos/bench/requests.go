// This file generates load from this process, one request at a time.

package bench

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/traffic"
	"github.com/cairnstore/cairn/internal/linux"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/ids"
)

// A request is something that a client does with a disk.
type request func(*nbdclient.Client) error

var someBlock = slices.Repeat([]byte{1}, ids.BlockSize)

// randomWrite writes a block at a random multiple of stride below sizeBytes.
func randomWrite(sizeBytes, stride int64) request {
	return func(dev *nbdclient.Client) error {
		_, err := dev.WriteAt(someBlock, rand.Int64N(sizeBytes/stride)*stride)
		return err
	}
}

func (r request) flushed() request {
	return func(dev *nbdclient.Client) error { return errors.Join(r(dev), dev.Flush()) }
}

// once performs the request on a connection of its own.
func (r request) once(ctx context.Context, uri string) error {
	dev, err := nbdclient.Dial(ctx, uri, nil)
	if err != nil {
		return err
	}
	return errors.Join(r(dev), dev.Close())
}

// repeat starts the request every interval, or when the previous one ends if that is later, until ctx ends.
func (r request) repeat(ctx context.Context, uri string, interval time.Duration) (l traffic.Series, err error) {
	dialing, cancel := context.WithTimeout(context.WithoutCancel(ctx), startMaxWait)
	defer cancel()
	dev, err := nbdclient.Dial(dialing, uri, nil)
	if err != nil {
		return l, err
	}
	l, err = traffic.Pace{Interval: interval}.Repeat(ctx, func(int64) error { return r(dev) })
	return l, errors.Join(err, dev.Close())
}

// repeatFor repeats the request for the time d.
func (r request) repeatFor(ctx context.Context, uri string, interval, d time.Duration) (traffic.Series, error) {
	return r.repeatDuring(ctx, uri, interval, func() error { return linux.Sleep(ctx, d) })
}

// repeatDuring repeats the request until run returns.
func (r request) repeatDuring(ctx context.Context, uri string, interval time.Duration, run func() error) (l traffic.Series, err error) {
	err = traffic.Beside(ctx, func(ctx context.Context) (err error) {
		l, err = r.repeat(ctx, uri, interval)
		return err
	}, run)
	return l, err
}

// inParts splits n items into batches of atOnce and processes them with a pool of workers.
func inParts(workers, n, atOnce int, do func(from, to int) error) error {
	var next atomic.Int64
	errs := make([]error, workers)
	var wg sync.WaitGroup
	for w := range errs {
		wg.Go(func() {
			for errs[w] == nil {
				to := int(next.Add(int64(atOnce)))
				if to-atOnce >= n {
					return
				}
				errs[w] = do(to-atOnce, min(to, n))
			}
		})
	}
	wg.Wait()
	return errors.Join(errs...)
}
