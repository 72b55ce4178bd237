package testkit

import (
	"context"
	"encoding/binary"
	"fmt"
	"sync/atomic"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/traffic"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
)

// SequenceWriter writes an increasing generation number to a range of blocks on several volumes,
// strictly one write at a time. In a crash-consistent image, the numbers in write order therefore
// drop at most once, and by one.
type SequenceWriter struct {
	t       *testing.T
	disk    []*nbdclient.Patient // reconnect when their server restarts
	job     *traffic.Job
	written atomic.Int64
}

const (
	TickBlocks = 64
	tickAt     = 32 << 20
)

// StartSequenceWriter starts writing to the NBD exports at uris.
func StartSequenceWriter(t *testing.T, uris ...string) *SequenceWriter {
	t.Helper()
	k := &SequenceWriter{t: t}
	for _, u := range uris {
		d, err := nbdclient.DialPatient(context.Background(), u, nil, Timeout)
		if err != nil {
			t.Fatal(err)
		}
		k.disk = append(k.disk, d)
	}
	k.job = traffic.Start(t.Context(), k.run)
	return k
}

func (k *SequenceWriter) run(ctx context.Context) error {
	b, disks := make([]byte, 4096), int64(len(k.disk))
	_, err := traffic.Pace{}.Repeat(ctx, func(n int64) error {
		gen, block := 1+n/disks/TickBlocks, n/disks%TickBlocks
		binary.LittleEndian.PutUint64(b, uint64(gen))
		if _, err := k.disk[n%disks].WriteAt(b, tickAt+block*4096); err != nil {
			return fmt.Errorf("write %d of block %d: %w", gen, block, err)
		}
		k.written.Add(1)
		return nil
	})
	return err
}

// AwaitProgress waits until every block has been written again.
func (k *SequenceWriter) AwaitProgress() {
	k.t.Helper()
	want := k.written.Load() + int64(2*TickBlocks*len(k.disk))
	Until(k.t, "the disks are written again", func() bool { return k.written.Load() >= want })
}

// End stops the writer, which must have seen no error.
func (k *SequenceWriter) End() {
	k.t.Helper()
	if err := k.job.Stop(); err != nil {
		k.t.Fatal(err)
	}
	for _, d := range k.disk {
		if err := d.Close(); err != nil {
			k.t.Fatal(err)
		}
	}
}

// CheckConsistent checks that images of a sequenceWriter's volumes show a single point in time.
func CheckConsistent(t *testing.T, what string, images ...[]byte) {
	t.Helper()
	var last uint64
	falls := 0
	for i := range TickBlocks {
		for d, img := range images {
			gen := binary.LittleEndian.Uint64(img[tickAt+i*4096:])
			if i+d > 0 && gen != last {
				falls++
				if gen+1 != last {
					t.Fatalf("%s: block %d of disk %d has %d after %d", what, i, d, gen, last)
				}
			}
			last = gen
		}
	}
	if falls > 1 {
		t.Fatalf("%s is not one moment: the numbers fall %d times", what, falls)
	}
}
