package linux

import (
	"errors"
	"os"
	"syscall"
	"testing"
)

func TestDeprecatedBlocking(t *testing.T) {
	if pid, errno := Blocking(syscall.SYS_GETPID, 0, 0, 0, 0, 0); errno != 0 || int(pid) != os.Getpid() {
		t.Fatalf("getpid: %d, %v", pid, errno)
	}
	if _, errno := Blocking(syscall.SYS_FSYNC, ^uintptr(0), 0, 0, 0, 0); errno != syscall.EBADF {
		t.Fatalf("fsync without a file: %v", errno)
	}
}

func TestDeprecatedCalmWatchdog(t *testing.T) {
	calmed := CalmWatchdog()
	tasks, err := os.ReadDir("/proc/self/task")
	if err != nil {
		t.Fatal(err)
	}
	for _, task := range tasks {
		// Reading another thread's slack needs the same capability as setting it.
		slack, err := os.ReadFile("/proc/" + task.Name() + "/timerslack_ns")
		if calmed == nil && string(slack) == "1000000\n" || errors.Is(calmed, os.ErrPermission) && errors.Is(err, os.ErrPermission) {
			return
		}
	}
	t.Fatalf("no thread has the new timer slack: %v", calmed)
}
