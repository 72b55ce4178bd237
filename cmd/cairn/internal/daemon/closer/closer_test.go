package closer

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/status"
)

func must(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

func start(t *testing.T) *Closer {
	c, err := Start()
	if errors.Is(err, unix.ENOSYS) {
		t.Skip("needs Linux 5.9")
	}
	must(t, err)
	return c
}

// A closer that is stopped leaves no process, and closes nothing.
func TestStopClosesNothing(t *testing.T) {
	c, path := start(t), filepath.Join(t.TempDir(), "lock")
	lock, err := linux.LockFile(path)
	must(t, err, c.Stop())
	if _, err := linux.LockFile(path); !errors.Is(err, status.Held) {
		t.Errorf("locking the file again: %v", err)
	}
	if err := unix.Kill(c.pid, 0); err != unix.ESRCH {
		t.Errorf("the closer is still there: %v", err)
	}
	must(t, lock.Close())
}

const daemonVariable = "CAIRN_TEST_CLOSER_DAEMON"

// The daemon is a child process that tells its closer's ID, and then waits. A second closer that is paused
// keeps the table of descriptors alive, as a thread in the kernel would. A real hang is tested in chaos/rig/lun.
func TestClosesDescriptorsOfKilledDaemon(t *testing.T) {
	if os.Getenv(daemonVariable) != "" {
		start(t)
		holder := start(t)
		var stopped unix.Siginfo
		must(t, unix.Kill(holder.pid, unix.SIGSTOP), unix.Waitid(unix.P_PID, holder.pid, &stopped, unix.WSTOPPED, nil))
		fmt.Println(holder.pid)
		_, err := io.Copy(io.Discard, os.Stdin)
		must(t, err, holder.Stop())
		return
	}
	must(t, start(t).Stop())
	must(t, unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)) // the kernel would resume a paused orphan
	daemon := exec.Command("/proc/self/exe", "-test.run=^"+t.Name()+"$")
	daemon.Env = append(os.Environ(), daemonVariable+"=1")
	_, err := daemon.StdinPipe()
	pipe, pipeErr := daemon.StdoutPipe()
	must(t, err, pipeErr, daemon.Start())
	out := bufio.NewReader(pipe)
	line, err := out.ReadString('\n')
	holder, parseErr := strconv.Atoi(strings.TrimSpace(line))
	must(t, err, parseErr, daemon.Process.Kill())
	defer func() { must(t, unix.Kill(holder, unix.SIGKILL)) }()
	_, err = io.Copy(io.Discard, out) // until the daemon's end of the pipe is closed
	must(t, err)
	if p, err := linux.ReadProcess(holder); err != nil || p.Ended {
		t.Errorf("nothing has kept the descriptors open: %v", err)
	}
	_ = daemon.Wait() // it reports the signal
}
