package qmp

import (
	"context"

	"github.com/cairnstore/cairn/proto/status"
)

// PendingOOBMax limits the unanswered out-of-band commands, which do not count towards PendingMax.
//
// Deprecated: It applies only to [Client.DoOOB].
const PendingOOBMax = 2

// DoOOB is like Do, but the command overtakes one that hangs. QEMU allows this for only a few
// commands, such as yank.
//
// Deprecated: cairn sends no command out of band. Use [Client.Do] where the order does not matter.
func (c *Client) DoOOB(ctx context.Context, command string, args, result any) error {
	if !c.oob {
		return status.Errorf(status.Unsupported, "QEMU %s cannot execute %s out of band", c.version, command)
	}
	return c.do(ctx, band{"exec-oob", PendingOOBMax}, command, args, nil, result)
}
