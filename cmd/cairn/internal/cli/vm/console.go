// This file implements `cairn vm console`, `display` and `logs`.

package vm

import (
	"context"
	"errors"
	"io"
	"os"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/vmhook/machine"
)

// EscapeKey leaves the console: Ctrl-].
const EscapeKey = 0x1d

func console(c *command.Cluster) *cobra.Command {
	return &cobra.Command{
		Example: "  cairn vm console web",
		Use:     "console NAME", Short: "Connect to a VM's serial console (Ctrl-] to exit)", Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return c.Forever(cmd.Context(), func(ctx context.Context, s *admin.Session) error {
				conn, err := vmops.VMs(s).Connect(ctx, args[0], "console")
				if err != nil {
					return err
				}
				return errors.Join(connectTerminal(conn), conn.Close())
			})
		},
	}
}

// connectTerminal connects this terminal to a VM's console until the user presses EscapeKey, the
// input ends, or the guest stops.
func connectTerminal(conn io.ReadWriter) error {
	if fd := int(os.Stdin.Fd()); term.IsTerminal(fd) {
		command.Say("connected; press Ctrl-] to exit")
		old, err := term.MakeRaw(fd)
		if err != nil {
			return err
		}
		defer func() { command.Must(term.Restore(fd, old)) }()
	}
	done := make(chan error, 2)
	go func() { _, err := io.Copy(fromGuest(os.Stdout), conn); done <- err }()
	go func() { done <- copyUntilEscape(conn, os.Stdin) }()
	return <-done
}

// fromGuest returns where to write a guest's output. A file or pipe gets it unchanged. On a terminal the
// guest may draw, but not reach the clipboard or the window.
func fromGuest(to *os.File) io.Writer {
	if term.IsTerminal(int(to.Fd())) {
		return &machine.Text{To: to, Screen: true}
	}
	return to
}

func copyUntilEscape(w io.Writer, r io.Reader) error {
	buf := make([]byte, 1024)
	for {
		n, err := r.Read(buf)
		for i := range n {
			if buf[i] == EscapeKey {
				_, err := w.Write(buf[:i])
				return err
			}
		}
		if n > 0 {
			if _, err := w.Write(buf[:n]); err != nil {
				return err
			}
		}
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
	}
}

func display(c *command.Cluster) *cobra.Command {
	var r vmops.ShowDisplay
	cmd := &cobra.Command{
		Use: "display NAME", Short: "Forward a VM's display to a local VNC port, until Ctrl-C", Args: cobra.ExactArgs(1),
		Example: "  cairn vm display web\n  cairn vm display web --listen 127.0.0.1:5901",
		RunE: func(cmd *cobra.Command, args []string) error {
			r.VM = args[0]
			return c.Forever(cmd.Context(), func(ctx context.Context, s *admin.Session) error { return vmops.VMs(s).ShowDisplay(ctx, r) })
		},
	}
	cmd.Flags().StringVar(&r.Listen, "listen", "127.0.0.1:0", "loopback address for the VNC viewer, which must run as your user")
	cmd.Flags().BoolVar(&r.AllowAnyone, "allow-anyone", false, "admit every user and machine that can reach --listen, without a password")
	return cmd
}

func logs(c *command.Cluster) *cobra.Command {
	var r vmops.ReadVMLog
	cmd := &cobra.Command{
		Use: "logs NAME", Short: "Print a VM's serial console log", Args: cobra.ExactArgs(1),
		Example: "  cairn vm logs web\n  cairn vm logs web --follow\n  cairn vm logs web --qemu --previous",
		RunE: func(cmd *cobra.Command, args []string) error {
			r.VM = args[0]
			return c.Forever(cmd.Context(), func(ctx context.Context, s *admin.Session) error {
				return vmops.VMs(s).Log(ctx, r, &machine.Text{To: os.Stdout})
			})
		},
	}
	return command.Local(command.Bind(cmd, &r), "the API streams the console instead", "follow")
}
