// This file measures the network traffic of many clones that boot on a host without their image.

package bench

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/cairnstore/cairn/internal/linux"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/ids"
)

const (
	bootReads  = 1024
	bootSizes  = 6                // 4 KiB, 8 KiB, and so on
	bootWindow = 32               // reads that each clone makes in its own order
	bootTime   = 30 * time.Second // long enough for the image cache to consider copying whole chunks
	bootSpread = 10 * time.Second // within which the clones start
)

type bootRead struct{ first, blocks int64 }

// bootStorm counts all traffic between the cluster's processes, including headers and heartbeats. The
// clients use Unix sockets, which do not count.
func bootStorm(ctx context.Context, l *vmLab) error {
	if err := errors.Join(l.do(ctx, "host", "drain", bareHost), l.fillVolume(ctx, "image"), l.do(ctx, "host", "resume", bareHost)); err != nil {
		return err
	}
	reads, distinct := bootTrace()
	return l.each(ctx, func(ctx context.Context, i int) (_ float64, err error) {
		snapshot := fmt.Sprintf("image@r%d", i) // the cache has nothing of a new snapshot
		if err := l.do(ctx, "snapshot", "create", snapshot); err != nil {
			return 0, err
		}
		uris := make([]string, cloneCount)
		for n := range uris {
			name := fmt.Sprintf("r%d-%d", i, n)
			if err := l.do(ctx, "volume", "clone", snapshot, name); err != nil {
				return 0, err
			}
			if uris[n], err = l.Attach(ctx, name, bareHost); err != nil {
				return 0, err
			}
			defer func() { err = errors.Join(err, l.Detach(ctx, name)) }()
		}
		before, err := netlink.LinkByName("lo")
		if err != nil {
			return 0, err
		}
		var clients sync.WaitGroup
		errs := make([]error, len(uris))
		for n, uri := range uris {
			clients.Go(func() { errs[n] = replayBoot(ctx, uri, slices.Clone(reads)) })
		}
		clients.Wait()
		after, err := netlink.LinkByName("lo")
		if err = errors.Join(append(errs, err)...); err != nil {
			return 0, err
		}
		sent := after.Attrs().Statistics.TxBytes - before.Attrs().Statistics.TxBytes
		if l.cfg.talk("sent %d MiB for %d MiB of distinct blocks", sent>>20, distinct>>20); sent < distinct {
			return 0, errors.New(bareHost + " already had some of the image")
		}
		return float64(sent) / float64(distinct), nil
	})
}

// bootTrace returns reads that are scattered over the whole image, and the bytes that they cover.
func bootTrace() (reads []bootRead, distinct uint64) {
	rng, covered := rand.New(rand.NewPCG(1, 1)), map[int64]bool{}
	for range bootReads {
		blocks := int64(1) << rng.IntN(bootSizes)
		first := rng.Int64N(workingSet/ids.BlockSize - blocks)
		reads = append(reads, bootRead{first, blocks})
		for b := range blocks {
			covered[first+b] = true
		}
	}
	return reads, uint64(len(covered)) * ids.BlockSize
}

// replayBoot reorders reads, and spreads them over bootTime.
func replayBoot(ctx context.Context, uri string, reads []bootRead) error {
	for w := range slices.Chunk(reads, bootWindow) {
		rand.Shuffle(len(w), func(i, j int) { w[i], w[j] = w[j], w[i] })
	}
	dev, err := nbdclient.Dial(ctx, uri, nil)
	if err != nil {
		return err
	}
	due, buf := time.Now().Add(rand.N(bootSpread)), make([]byte, ids.BlockSize<<(bootSizes-1))
	for i := 0; i < len(reads) && err == nil; i++ {
		if err = linux.Sleep(ctx, time.Until(due)); err == nil {
			_, err = dev.ReadAt(buf[:reads[i].blocks*ids.BlockSize], reads[i].first*ids.BlockSize)
		}
		due = due.Add(bootTime / bootReads)
	}
	return errors.Join(err, dev.Close())
}
