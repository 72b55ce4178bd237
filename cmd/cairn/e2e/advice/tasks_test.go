package advice_test

import (
	"fmt"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

func TestLongTaskIsRestartedRepeatedly(t *testing.T) {
	long(t)
	c := startWithPolicy(t)
	c.OK("volume", "create", "big", "--size", "128M", "--replicas", "1")
	testkit.Tool(t, "qemu-io", "-f", "raw", c.WriteTo("big", 1), "-c", "write -P 1 0 128M")
	id := testkit.Decode[uint64](t, c.OK("backup", "create", "big", "nas", "--bwlimit", "1M", "--detach"))
	c.AwaitTask(id, "copies", func(v admin.TaskView) bool { return v.Step == "copy" })
	for killed := range uint32(3) {
		testkit.Until(t, fmt.Sprint("an attempt has begun after restart ", killed), func() bool {
			task, err := admin.Tasks(c.Session()).Get(t.Context(), id)
			return err == nil && task.Attempt > killed && task.Begun
		})
		c.Must(syscall.Kill(c.WorkerOf("host-1"), syscall.SIGKILL))
	}
	c.AwaitFinding("task-restarting", "remove the cause").Run("task cancel")
	c.AwaitRecovery()
}
