// This file adds --detach to commands that run as tasks.

package command

import (
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
)

// TaskHelp is a paragraph for the help of commands that run as tasks, and ImportHelp one for imports.
const (
	TaskHelp = `The cluster runs this as a task (see "cairn task"), which continues if the terminal is lost. Repeat
the command to wait for it again. Ctrl-C cancels it.`
	ImportHelp = `A host downloads a URL as a task (see "cairn task"), which continues if the terminal is lost. Repeat
the command to wait for it again. Ctrl-C cancels it. The command does the work itself if the URL has
a password or a query string, if the host cannot reach it, or if you are not an administrator.`
)

// AsTask adds --detach to a command whose operation starts a task. Without the flag the command
// waits for the task, and Ctrl-C cancels it; a command that is killed or loses its terminal leaves
// it running. With the flag the command prints the task's id, or with -o json the task, and returns.
//
// Call AsTask last, after WithResult or the like. The RunE of cmd must return the operation's
// error, wrapped or not.
func (c *Cluster) AsTask(cmd *cobra.Command) *cobra.Command {
	cmd.Flags().BoolVar(&c.detach, "detach", false, "print the task's id and return, instead of waiting for the task")
	Local(cmd, "the API returns the task of every long operation", "detach")
	run := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		err := run(cmd, args)
		var d *admin.Detached
		if !errors.As(err, &d) {
			return err
		}
		return errors.Join(output.Of(cmd).Result(admin.ViewTask(d.Task), fmt.Sprint(d.Task.Id)), d.Err)
	}
	return cmd
}
