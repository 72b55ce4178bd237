package machines

import (
	"errors"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
)

// The thread that is reserved for a daemon may have started other children before. If it ended with
// the daemon, they would get their Pdeathsig.
func TestDaemonExitSparesOtherChildren(t *testing.T) {
	log := filepath.Join(t.TempDir(), "log")
	for range 20 {
		other := exec.Command("cat")
		other.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		in, err := other.StdinPipe()
		if err := errors.Join(err, other.Start()); err != nil {
			t.Fatal(err)
		}
		defer func() {
			if err := errors.Join(in.Close(), other.Wait()); err != nil {
				t.Errorf("another child: %v", err)
			}
		}()
		p, err := StartDaemon(exec.Command("true"), log, nil)
		if err == nil {
			err = p.Wait()
		}
		if err != nil {
			t.Fatal(err)
		}
	}
}
