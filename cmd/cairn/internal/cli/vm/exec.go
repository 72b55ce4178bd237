package vm

import (
	"context"
	"errors"
	"io"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// This file implements `cairn vm exec`.

func exec(c *command.Cluster) *cobra.Command {
	var r vmops.ExecInVM
	var input bool
	cmd := &cobra.Command{
		Use: "exec NAME -- PROGRAM [ARGUMENT...]", Short: "Run a program in a VM through the guest agent", Args: cobra.MinimumNArgs(2),
		Long: `Run a program as root in a VM and print its output. The guest must run qemu-guest-agent. The program
is started directly, without a shell.`,
		Example: "  cairn vm exec web -- uptime\n  cairn vm exec web -- sh -c 'df -h | tail -n +2'\n  cairn vm exec web --input -- tee /etc/motd <motd",
		RunE: func(cmd *cobra.Command, args []string) error {
			r.VM, r.Argv = args[0], args[1:]
			if input {
				var err error
				if r.Input, err = io.ReadAll(io.LimitReader(os.Stdin, execInputMax+1)); err != nil {
					return err
				}
				if len(r.Input) > execInputMax {
					return status.Errorf(status.TooBig, "standard input exceeds %d bytes; use a disk or the network to transfer larger data to the guest", execInputMax)
				}
			}
			var rep *pb.ExecVMReply
			err := c.With(cmd.Context(), time.Duration(r.TimeoutMs)*time.Millisecond+command.Wait, func(ctx context.Context, s *admin.Session) (err error) {
				rep, err = vmops.VMs(s).Exec(ctx, r)
				return err
			})
			_, oerr := fromGuest(os.Stdout).Write(rep.GetOut())
			_, eerr := fromGuest(os.Stderr).Write(rep.GetErr())
			if err = errors.Join(err, oerr, eerr); err != nil {
				return err
			}
			if rep.Signal != 0 || rep.Exit != 0 {
				return status.Errorf(status.IO, "%s exited in the guest with status %d, signal %d", args[1], rep.Exit, rep.Signal)
			}
			return nil
		},
	}
	cmd.Flags().BoolVar(&input, "input", false, "pass standard input to the program, up to 256 KiB")
	return command.Local(command.Bind(cmd, &r), "the API takes the input itself", "input")
}

// execInputMax is the largest input for a program in a guest, in bytes.
const execInputMax = 256 << 10
