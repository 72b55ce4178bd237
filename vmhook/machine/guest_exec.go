// This file runs programs in the guest through the guest agent.

package machine

import (
	"context"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/retry"
	"github.com/cairnstore/cairn/proto/status"
)

// Ran is the result of a program that ran in the guest.
type Ran struct {
	Exited   bool   `json:"exited"`
	Status   int    `json:"exitcode"`
	Signal   int    `json:"signal"`   // the signal that killed it; 0: none
	Out      []byte `json:"out-data"` // its standard output
	Err      []byte `json:"err-data"`
	Withheld bool   `json:"out-truncated"`
}

const execWait = 10 * time.Second // for a reply; the program may keep the guest busy

// execBackoff spaces the polls for the exit of a program.
var execBackoff = retry.Backoff{First: 10 * time.Millisecond, Max: time.Second}

// Exec runs a program through the guest agent and waits for it to exit. If ctx ends first, the
// program keeps running.
func (m *Machine) Exec(ctx context.Context, argv []string, input []byte) (r Ran, err error) {
	if len(argv) == 0 {
		return r, status.Errorf(status.Invalid, "there is no program to run")
	}
	var started struct {
		PID int `json:"pid"`
	}
	ask := object{"path": argv[0], "arg": argv[1:], "capture-output": true}
	if len(input) > 0 {
		ask["input-data"] = input
	}
	// Cancelling ctx must not interrupt a request, because the agent reports a start or an exit
	// only once.
	tell := func(command string, args, result any) error {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), execWait)
		defer cancel()
		if err := m.hasAgent(ctx); err != nil {
			return err
		}
		return m.tellAgent(ctx, command, args, result)
	}
	if err := tell("guest-exec", ask, &started); err != nil {
		return r, err
	}
	for wait := execBackoff.First; ; wait = execBackoff.Next(wait) {
		if linux.Sleep(ctx, wait) != nil {
			return r, status.Errorf(status.Timeout, "%s is still running in the guest of VM %s as process %d; use a longer --timeout", argv[0], m.spec.Name, started.PID)
		}
		if err := tell("guest-exec-status", object{"pid": started.PID}, &r); err != nil || r.Exited {
			return r, err
		}
	}
}
