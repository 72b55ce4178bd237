// This file implements `cairn volume attach` and `detach`.

package volume

import (
	"cmp"
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/nbd/kernel"
	"github.com/cairnstore/cairn/proto/status"
)

const attachHelp = `Attach a volume on a host and print its NBD URI to standard output.

A volume that is already attached stays where it is. Otherwise it is attached on this machine, if
this machine is a host. The URI works only on the host's own machine; if that is another machine, the
command says so on standard error.

--hand-over and --takeover move the volume from another host. If a client has it open there,
the command names the client and requires --force.

--armed prepares a live migration by an external VM manager. The volume stays on its current host but
can already be opened on --host, and the first write there moves it. If the current host is down, the
volume is attached immediately.

With --device, the volume becomes a block device on this machine, and the device's path is printed
instead. A background process keeps the device connected and resizes it with the volume.

With --host-device, it becomes the block device /dev/cairn/NAME on the machine of --host. To remove
the device and the attachment, run "cairn volume detach NAME --host HOST".`

func volumeAttach(c *command.Cluster) *cobra.Command {
	var r volumeops.AttachVolume
	var device bool
	var kc kernel.Config
	var out output.Flag
	cmd := out.On(&cobra.Command{
		Use:     "attach NAME",
		Short:   "Attach a volume on a host and print its NBD URI",
		Long:    attachHelp,
		Example: "  qemu-img info $(cairn volume attach v)\n  nbdcopy disk.img $(cairn volume attach v)\n  mkfs.ext4 $(cairn volume attach v --device)",
		Args:    cobra.ExactArgs(1),
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			r.Name = args[0]
			w, err := volumeops.Volumes(s).Attach(ctx, r)
			if err != nil {
				return err
			}
			if r.Host == "" || device {
				away, err := volumeops.Volumes(s).Elsewhere(ctx, args[0], w.Host)
				switch {
				case err != nil:
					return err
				case away != "" && device:
					return status.Errorf(status.Held, "%s", away)
				case away != "":
					command.Say("%s", away)
				}
			}
			if device {
				kc.URI, kc.Index = w.URI, -1
				path, err := volumeops.AttachDevice(ctx, kc)
				if err != nil {
					return err
				}
				w.Device = cmp.Or(w.Device, path)
			}
			if out.JSON() {
				return out.Show(w, nil, nil)
			}
			fmt.Println(cmp.Or(w.Device, w.URI))
			return nil
		}),
	})
	command.Bind(cmd, &r)
	cmd.Flags().BoolVar(&device, "device", false, "create a block device on this machine and print its path")
	command.DeviceFlags(cmd, &kc)
	return command.Local(cmd, "the device is on this machine", "device", "connections", "timeout", "dead-timeout")
}

func volumeDetach(c *command.Cluster) *cobra.Command {
	var r volumeops.DetachVolume
	cmd := &cobra.Command{
		Use: "detach NAME", Short: "Flush and detach a volume",
		Long: `Flush and detach a volume.

The volume stays attached if it cannot be flushed within 10 seconds, because its stores are full or
offline, or if a client has it open. The error gives the reason or names the client.

--force detaches the volume regardless. Writes that were not yet acknowledged may be lost. All
acknowledged writes are on every in-sync replica, and the next attach makes them durable.

If the volume's host has been down for 10 seconds, the volume is detached in the metadata and that
host is fenced. With --force, this happens as soon as the host is unreachable.

--host is for external VM managers. Only that host releases the volume, and only if no client there
has it open, even an idle one. If the volume has moved to another host, it stays attached there.`,
		Example: "  cairn volume detach db\n" +
			"  cairn volume detach db --force\n" +
			"  cairn volume detach db --host host-1   # after a guest has migrated away from host-1",
		Args: cobra.ExactArgs(1),
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			r.Name = args[0]
			return volumeops.Volumes(s).Detach(ctx, r)
		}),
	}
	return command.Bind(cmd, &r)
}
