package testenv

import (
	"runtime"
	"testing"
)

// Proportional runs a parser on inputs of the usual size, of ten times that, and of the limit. It fails if one
// run allocates more than perByte bytes for each byte of input, beyond 2 MiB. That total caps the parser's
// memory, and reveals most work that grows faster than the input. prepare returns the run for a size.
func Proportional(t *testing.T, usual, limit, perByte int, prepare func(size int) (run func())) {
	t.Helper()
	for _, size := range []int{usual, min(10*usual, limit), limit} {
		run := prepare(size)
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		run()
		runtime.ReadMemStats(&after)
		used := int(after.TotalAlloc - before.TotalAlloc)
		if t.Logf("%d bytes of input allocate %d for each", size, used/size); used > 2<<20+perByte*size {
			t.Fatalf("want at most %d", perByte)
		}
	}
}
