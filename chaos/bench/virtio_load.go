// This file generates load on a virtqueue, as fio does in a guest.

package bench

import (
	"context"
	"crypto/rand"
	"fmt"
	mathrand "math/rand/v2"
	"os"
	"slices"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/chaos/rig/virtio"
)

// virtioDataBytes fits the requests in flight of any job.
const virtioDataBytes = 8 << 20

// virtioJob is one kind of load.
type virtioJob struct {
	name         string
	kind         uint32 // virtio.Read or virtio.Write
	bytes, depth int    // bytes × depth ≤ virtioDataBytes
	flush        bool   // a flush follows each write, and counts as a part of it
	inOrder      bool
	target       float64
}

// run runs the job for d, or once over the whole disk if d is zero.
func (j virtioJob) run(ctx context.Context, s guestSide, sizeBytes uint64, d time.Duration) (sample, error) {
	if sizeBytes < uint64(j.bytes*j.depth) {
		return sample{}, fmt.Errorf("the volume must have at least %d bytes", j.bytes*j.depth)
	}
	_, _ = rand.Read(s.Memory[s.Data:][:j.bytes*j.depth]) // never fails
	cpu := func() (servers, own time.Duration, err error) {
		if servers, err = machines.CPUTime(s.pids); err == nil {
			own, err = machines.CPUTime([]int{os.Getpid()})
		}
		return servers, own, err
	}
	servers, own, err := cpu()
	if err != nil {
		return sample{}, err
	}
	start := time.Now()
	latencies, err := j.drive(ctx, s.Machine, sizeBytes/uint64(j.bytes), d)
	if err != nil {
		return sample{}, err
	}
	took, ios := time.Since(start), float64(len(latencies))
	serversAfter, ownAfter, err := cpu()
	slices.Sort(latencies)
	return sample{
		IOPerS: ios / took.Seconds(), IOs: ios, P99Us: float64(latencies[len(latencies)*99/100].Microseconds()),
		ServerCPUUs: float64((serversAfter - servers).Microseconds()) / ios, ClientCPUUs: float64((ownAfter - own).Microseconds()) / ios,
	}, err
}

// drive keeps the queue full, and returns the latency of each I/O. The disk has so many places of
// j.bytes. A run of writes ends with a flush.
func (j virtioJob) drive(ctx context.Context, m *virtio.Machine, places uint64, d time.Duration) (latencies []time.Duration, err error) {
	q, start, issued := m.Queues[0], time.Now(), uint64(0)
	began, flushing := make([]time.Time, j.depth), make([]bool, j.depth)
	issue := func(slot int, now time.Time) {
		place := mathrand.Uint64N(places)
		if j.inOrder {
			place = issued % places
		}
		began[slot], flushing[slot], issued = now, false, issued+1
		q.Add(slot, virtio.Request{Type: j.kind, Offset: place * uint64(j.bytes), Data: []virtio.Range{{Addr: m.Data + slot*j.bytes, Bytes: j.bytes}}})
	}
	for slot := range j.depth {
		issue(slot, start)
	}
	for flying := j.depth; flying > 0; {
		answers, err := kickAndWait(ctx, q)
		if err != nil {
			return nil, err
		}
		now := time.Now()
		for _, a := range answers {
			if j.flush && !flushing[a.Slot] {
				flushing[a.Slot] = true
				q.Add(a.Slot, virtio.Request{Type: virtio.Flush})
				continue
			}
			latencies = append(latencies, now.Sub(began[a.Slot]))
			if now.Sub(start) < d || d == 0 && issued < places {
				issue(a.Slot, now)
			} else {
				flying--
			}
		}
	}
	if j.kind == virtio.Write {
		q.Add(0, virtio.Request{Type: virtio.Flush})
		_, err = kickAndWait(ctx, q)
	}
	return latencies, err
}

// kickAndWait returns the next answers, which must all be successes.
func kickAndWait(ctx context.Context, q *virtio.Queue) ([]virtio.Answer, error) {
	if err := q.Kick(); err != nil {
		return nil, err
	}
	answers, err := q.Wait(ctx)
	for _, a := range answers {
		if a.Result != 0 {
			return nil, fmt.Errorf("a request ended with the virtio status %d", a.Result)
		}
	}
	return answers, err
}
