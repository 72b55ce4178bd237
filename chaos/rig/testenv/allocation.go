package testenv

import (
	"runtime"
	"syscall"
	"testing"
	"time"
)

// A parser may take this much CPU time, which a slow machine and the race detector stay well within.
// Work that grows with the square of the input exceeds it at any of cairn's limits.
const (
	parserTime        = 2 * time.Second
	parserTimePerByte = 10 * time.Microsecond
)

// Proportional runs a parser on inputs of the usual size, of ten times that, and of the limit. It fails if one
// run allocates more than perByte bytes for each byte of input, beyond 2 MiB, or takes too much CPU time.
// prepare returns the run for a size. The test must not be parallel, because the whole process is measured.
func Proportional(t *testing.T, usual, limit, perByte int, prepare func(size int) (run func())) {
	t.Helper()
	for _, size := range []int{usual, min(10*usual, limit), limit} {
		run := prepare(size)
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		start := userTime(t)
		run()
		took := userTime(t) - start
		runtime.ReadMemStats(&after)
		used := int(after.TotalAlloc - before.TotalAlloc)
		if t.Logf("%d bytes of input allocate %d for each, in %v of CPU time", size, used/size, took); used > 2<<20+perByte*size {
			t.Fatalf("want at most %d bytes for each", perByte)
		}
		if most := parserTime + time.Duration(size)*parserTimePerByte; took > most {
			t.Fatalf("want at most %v", most)
		}
	}
}

func userTime(t *testing.T) time.Duration {
	var usage syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &usage); err != nil {
		t.Fatal(err)
	}
	return time.Duration(usage.Utime.Nano())
}
