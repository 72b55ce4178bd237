package cell

import (
	"os/exec"
	"testing"
)

// A process that misses the first signal gets another.
func TestAskToEnd(t *testing.T) {
	cmd := exec.Command("sh", "-c", `trap 'trap - TERM' TERM; echo; for i in $(seq 600); do sleep 0.1; done`)
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err == nil {
		_, err = out.Read(make([]byte, 1)) // the trap is set
	}
	if err != nil {
		t.Fatal(err)
	}
	go askToEnd(cmd.Process)
	if err := cmd.Wait(); err == nil {
		t.Error("it ran to its end")
	}
}
