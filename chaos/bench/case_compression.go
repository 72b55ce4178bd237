// This file has the cases of `cairn bench cases` that measure a guest beside the compressor.

package bench

import (
	"context"
	"errors"
	"time"

	nbdclient "github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/ids"
)

// The old data fills a store by half, so that most of it is due for compression.
const (
	compressorDiskBytes = 2 << 30
	compressorOldBytes  = 640 << 20
	compressorHotBytes  = 64 << 20
	// settingDelay is the time in which all hosts learn of a setting.
	settingDelay = 2500 * time.Millisecond
)

var commits = job{name: "commits", rw: "randwrite", block: "4k", depth: 1, fsync: true}

var compressorCases = []benchCase{
	compressorCase("compressor-writes", "4k writes a second at depth 32", deepWrites, false),
	compressorCase("compressor-writes-p99", "p99 of these in µs", deepWrites, true),
	compressorCase("compressor-commits", "commits a second", commits, false),
	compressorCase("compressor-commits-p99", "p99 of their writes in µs", commits, true),
}

func compressorCase(name, figure string, j job, p99 bool) benchCase {
	c := benchCase{name: name, figure: figure + ", while all hosts compress ÷ while none does", least: 0.9,
		hardware: hardware{diskBytes: compressorDiskBytes}, prepare: (*caseRun).uncompressedVolume}
	if p99 {
		c.least, c.most = 0, 1.25
	}
	c.measure = func(r *caseRun, ctx context.Context) (contrast, error) {
		on, err := r.withCompression(ctx, "on", j)
		if err != nil {
			return contrast{}, err
		}
		off, err := r.withCompression(ctx, "off", j)
		if p99 {
			return contrast{on.P99Us, off.P99Us}, err
		}
		return contrast{on.IOPerS, off.IOPerS}, err
	}
	return c
}

// setCompression does nothing with a build that does not compress.
func (r *caseRun) setCompression(ctx context.Context, to string) error {
	if _, err := r.Cairn(ctx, "store", "compression"); err != nil {
		r.note = "does not compress"
		return ctx.Err()
	}
	_, err := r.Cairn(ctx, "store", "compression", "--set", to)
	return err
}

// uncompressedVolume adds a guest's volume, after a large one with the files of this machine.
func (r *caseRun) uncompressedVolume(ctx context.Context) error {
	sample, err := readSample(DefaultSample)
	if err = errors.Join(err, r.setCompression(ctx, "off"), r.add(ctx, compressorHotBytes), r.add(ctx, compressorOldBytes)); err != nil {
		return err
	}
	const size = bigBlocks * ids.BlockSize
	return request(func(dev *nbdclient.Client) (err error) {
		for at := 0; at < compressorOldBytes && err == nil; at += size {
			_, err = dev.WriteAt(sample[at%(len(sample)/size*size):][:size], int64(at))
		}
		return err
	}).flushed().once(ctx, r.uris[1])
}

// withCompression measures a job once a setting has taken effect. The job runs meanwhile, or the idle stores would
// compress everything.
func (r *caseRun) withCompression(ctx context.Context, setting string, j job) (sample, error) {
	if err := r.setCompression(ctx, setting); err != nil {
		return sample{}, err
	}
	j.options = []string{newOffsets}
	if _, err := runFio(ctx, j, r, compressorHotBytes, settingDelay); err != nil {
		return sample{}, err
	}
	s, err := runFio(ctx, j, r, compressorHotBytes, r.cfg.Each)
	var pool struct{ Compression struct{ SavedBytes uint64 } }
	if err = errors.Join(err, r.Query(ctx, &pool, "df")); pool.Compression.SavedBytes > 0 {
		r.note = ids.FormatSize(pool.Compression.SavedBytes) + " saved"
	}
	return s, err
}
