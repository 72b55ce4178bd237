// This file measures the CPU time of processes.

package machines

import (
	"fmt"
	"time"

	"golang.org/x/sys/unix"
)

// CPUTime returns the total CPU time that the processes have used.
func CPUTime(pids []int) (sum time.Duration, err error) {
	for _, pid := range pids {
		var used unix.Timespec
		if err := unix.ClockGettime(int32(^pid<<3|2), &used); err != nil { // as clock_getcpuclockid(3)
			return 0, fmt.Errorf("a measured process ended: %w", err)
		}
		sum += time.Duration(used.Nano())
	}
	return sum, nil
}
