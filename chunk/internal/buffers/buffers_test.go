package buffers

import "testing"

func TestBuffersAreAlignedAndOfTheirSize(t *testing.T) {
	for range 3 {
		for _, n := range []int{1, 4096, 4097, 12288, 1 << 20, 4 << 20, 4<<20 + 1} {
			b := Get(n)
			if len(b) != n || cap(b) >= 2*max(n, align) || misalignment(b) != 0 {
				t.Fatalf("Get(%d) has length %d, capacity %d and misalignment %d", n, len(b), cap(b), misalignment(b))
			}
			b[:cap(b)][cap(b)-1] = 1
			Put(b)
		}
		Put(make([]byte, 5000)) // too short for its class
	}
}
