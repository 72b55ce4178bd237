package backup

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"
)

// distant returns a connection with a round trip of 50 ms, and its count of requests.
func distant(s *MemStorage) (*MemBucket, *int) {
	var mu sync.Mutex
	requests := 0
	return &MemBucket{s, func(_, _ string, do func() error) error {
		time.Sleep(50 * time.Millisecond)
		mu.Lock()
		defer mu.Unlock()
		requests++
		return do()
	}, 1000}, &requests
}

// BenchmarkSweep sweeps 600 volumes of 10 GiB with 23 backups each. Their packs are empty, because a sweep reads none.
func BenchmarkSweep(b *testing.B) {
	ctx, s := b.Context(), NewMemStorage(false, time.Now())
	r, files := must(Init(ctx, s.Direct(), InitOptions{})), newMemory()
	r.b = files
	for v := range 600 {
		x := &Index{Version: packedIndexVersion, Volume: fmt.Sprint("v", v), SizeBytes: 160 * ChunkBytes, Chunks: map[uint32]string{}}
		for c := range uint32(160) {
			ref := chunkRef{hash: plainName(fmt.Append(nil, v, c))}
			for p := range uint32(4) {
				name := fmt.Sprintf("%s-1-aaaaaaaaaaaa-%x", r.backupTag(x), 4*c+p)
				ref.packs, files.objects[packPath(name)] = append(ref.packs, packUse{name, packBytes, 100}), nil
			}
			x.Chunks[c] = ref.String()
		}
		for id := range 23 {
			x.ID = fmt.Sprint(id)
			must(0, r.putIndex(ctx, stateComplete, x))
		}
	}
	for _, name := range slices.Sorted(maps.Keys(files.objects)) {
		s.add(name, files.objects[name], false, time.Time{})
	}
	bucket, requests := distant(s)
	r.b = bucket
	for b.Loop() {
		must(r.Sweep(ctx, SweepOptions{}))
	}
	b.ReportMetric(float64(*requests/b.N), "requests")
}

// repeated is a disk with the same content in each MiB.
type repeated []byte

func (r repeated) ReadAt(p []byte, _ int64) (int, error) { return copy(p, r), nil }

// BenchmarkRequests counts the requests for 2 GiB of incompressible data in an immutable repository.
func BenchmarkRequests(b *testing.B) {
	const gib = 2
	for b.Loop() {
		ctx, all := b.Context(), Dirty{}
		bucket, requests := distant(NewMemStorage(true, time.Now()))
		r, x := must(Init(ctx, bucket, InitOptions{Lock: day})), &Index{Volume: "db", ID: "1", SizeBytes: gib << 30}
		all.Add(0, x.SizeBytes)
		*requests = 0
		must(0, errors.Join(r.Begin(ctx, x), r.Create(ctx, x, nil, all, repeated(noise(0, PieceBytes)), func(int64) {})))
		b.ReportMetric(float64(*requests)/gib, "backup-requests/GiB")
		must(0, r.SetLock(ctx, 3*day))
		*requests = 0
		must(r.RenewLock(ctx, x))
		b.ReportMetric(float64(*requests)/gib, "renewal-requests/GiB")
	}
}
