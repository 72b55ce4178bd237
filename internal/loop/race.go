//go:build race

package loop

// raceDetector selects the system calls that tell the race detector that a read follows a write.
const raceDetector = true
