// This file writes ballast. The guests of a round write too little for a store to save pages of its index.

package lifecycle

import (
	"bytes"
	"context"
	"slices"
)

// A ballast is the volume filler, attached on one host and with a replica on each. Every page of its index
// has one block of data. The others are written as zeros, which take entries but no space.
type ballast struct {
	r      *round
	host   string
	chunks int64
}

const indexPageBytes = 128 * blockBytes

func (b ballast) add(ctx context.Context) error {
	const maxReplicas = 5
	attach := func(ctx context.Context) error {
		return b.r.attachFiller(ctx, b.host, b.chunks*chunkBytes, min(len(b.r.hosts), maxReplicas))
	}
	return inOrder(ctx, b.r.returnToService, attach, b.write)
}

func (b ballast) remove(ctx context.Context) error { return b.r.discard(ctx, filler) }

// pages yields the offset and the first two blocks of each page.
func (b ballast) pages(yield func(int64, []byte) bool) {
	for i := range b.chunks * chunkBytes / indexPageBytes {
		if !yield(i*indexPageBytes, slices.Concat(bytes.Repeat([]byte{byte(1 + i%255)}, blockBytes), make([]byte, blockBytes))) {
			return
		}
	}
}

func (b ballast) write(ctx context.Context) error {
	return b.r.asGuest(ctx, b.host, filler, func(disk *openExport) error {
		page := make([]byte, indexPageBytes)
		for at, start := range b.pages {
			copy(page, start)
			if _, err := disk.WriteAt(page, at); err != nil {
				return violated(data, "a write to %s on %s fails: %v", filler, b.host, err)
			}
		}
		return flush(disk, filler, b.host)
	})
}

func (b ballast) check(ctx context.Context) error {
	return b.r.asGuest(ctx, b.host, filler, func(disk *openExport) error {
		for at, want := range b.pages {
			got := make([]byte, len(want))
			if _, err := disk.ReadAt(got, at); err != nil || !bytes.Equal(got, want) {
				return violated(data, "byte %d of %s on %s is not read back (error: %v)", at, filler, b.host, err)
			}
		}
		return nil
	})
}
