package machines

import (
	"fmt"
	"io"
	"os/exec"
	"testing"
	"time"
)

func TestWaitEnds(t *testing.T) {
	ended, err := StartProcess(exec.Command("false"))
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		wait   Wait
		result error
		want   string
	}{
		{Wait{}, Final(nil), "<nil>"},
		{Wait{}, Final(io.EOF), "EOF"},
		{Wait{Timeout: time.Millisecond, Logs: func() string { return "log" }}, io.EOF, "timed out waiting until it is done (context deadline exceeded); last: EOF\nlog"},
		{Wait{Timeout: Forever, While: ended}, io.EOF, "timed out waiting until it is done (the process has exited: exit status 1); last: EOF"},
	} {
		condition := func() error { return c.result }
		if got := fmt.Sprint(c.wait.Until(t.Context(), "it is done", condition)); got != c.want {
			t.Errorf("got %q, want %q", got, c.want)
		}
		if err := c.wait.Retry(t.Context(), condition); c.result != nil && err != io.EOF {
			t.Errorf("Retry returns %v instead of the last error", err)
		}
	}
}
