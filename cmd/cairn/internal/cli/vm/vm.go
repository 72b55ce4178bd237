// Package vm implements `cairn vm`. `cairn vm xml` is implemented by package libvirt.
package vm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/ids"
)

// Command returns `cairn vm`.
func Command(c *command.Cluster) *cobra.Command {
	return command.Group(&cobra.Command{Use: "vm", Short: "Manage virtual machines"},
		create(c), list(c), show(c), start(c), stop(c), reboot(c), reset(c), remove(c), set(c), disk(c), cdrom(c), console(c), exec(c), display(c), logs(c), migrate(c), nic(c), network(c),
		snapshot(c), rollback(c), clone(c), undelete(c), backUp(c), restore(c),
		simple(c, "pause", "Pause a VM, keeping its memory", vmops.VMService.Pause),
		simple(c, "resume", "Resume a paused VM", vmops.VMService.Resume))
}

func create(c *command.Cluster) *cobra.Command {
	var r vmops.CreateVM
	var files seedFlags
	cmd := &cobra.Command{
		Use: "create NAME --volume VOLUME|--image IMAGE|--size SIZE", Short: "Create a VM without starting it", Args: cobra.ExactArgs(1),
		Example: "  cairn vm create web --volume web-root --memory 512M --cpus 2\n  cairn vm create web2 --image debian-12 --size 20G --ssh-key ~/.ssh/id_ed25519.pub --nic bridge=br0\n  cairn vm create new --size 40G --cdrom installer\n  cairn vm create tiny --volume v --kernel vmlinuz --initrd initrd.img --append console=ttyS0",
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			if r.Name = args[0]; slices.Contains(files.keys, "") {
				return command.Usagef("--ssh-key needs the name of a file")
			}
			r.SeedChange, err = completeSettings(cmd, &r.VMSettings, files)
			if err := cmp.Or(r.Check(), err); err != nil {
				return err
			}
			return c.With(cmd.Context(), 4*command.Wait, func(ctx context.Context, s *admin.Session) error {
				_, err := vmops.VMs(s).Create(ctx, r)
				return err
			})
		},
	}
	bindSettings(cmd, &r, &files, "file with authorized SSH public keys, with --image; may be repeated", "cloud-init user data file, with --image")
	volume := cmd.Flags().Lookup("volume")
	volume.Value = firstDisk{volume.Value}
	return withVM(c, cmd)
}

// firstDisk refuses a second --volume, which would replace the first.
type firstDisk struct{ pflag.Value }

func (d firstDisk) Set(name string) error {
	if d.String() != "" && d.String() != name {
		return errors.New("it names only the first disk: give the others with --disk")
	}
	return d.Value.Set(name)
}

func set(c *command.Cluster) *cobra.Command {
	var r vmops.SetVM
	var files seedFlags
	cmd := &cobra.Command{
		Use: "set NAME", Short: "Change a VM, immediately where possible and otherwise at its next start", Args: cobra.ExactArgs(1),
		Example: "  cairn vm set web --cpus 4 --memory 4G\n  cairn vm set web --apart db --label rack=r1 --label zone=\n  cairn vm set web --restart never --priority 5\n  cairn vm set web --firmware uefi-secure --tpm --cdrom ''",
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			r.VM = args[0]
			if r.SeedChange, err = completeSettings(cmd, &r.VMSettings, files); err != nil {
				return err
			}
			if err := r.Check(); err != nil {
				return err
			}
			return c.With(cmd.Context(), 2*command.Wait, func(ctx context.Context, s *admin.Session) error { return vmops.VMs(s).Update(ctx, r) })
		},
	}
	return bindSettings(cmd, &r, &files, "file with SSH public keys that replace those in the cloud-init seed, from the next boot; may be repeated; '' removes all",
		"file that replaces the cloud-init user data, which runs at the next boot; '' removes it")
}

func diskAdd(c *command.Cluster) *cobra.Command {
	var r vmops.AddVMDisk
	cmd := &cobra.Command{
		Use: "add NAME VOLUME", Short: "Add a volume to a VM as a disk, even while the VM runs", Args: cobra.ExactArgs(2),
		Example: "  cairn vm disk add web data\n  cairn vm disk add web db --transport vhost-user\n  cairn vm disk add web old-tpm --as tpm",
		RunE: c.Run(2*command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			r.VM, r.Volume = args[0], args[1]
			return vmops.VMs(s).AddDisk(ctx, r)
		}),
	}
	return withVM(c, command.Bind(cmd, &r))
}

func diskSet(c *command.Cluster) *cobra.Command {
	var r vmops.SetVMDisk
	cmd := &cobra.Command{
		Use: "set NAME VOLUME", Short: "Change the transport or the bus of a VM's disk, from the VM's next start", Args: cobra.ExactArgs(2),
		Example: "  cairn vm disk set web data --transport vhost-user\n  cairn vm disk set win c --bus virtio",
		RunE: c.Run(2*command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			r.VM, r.Volume = args[0], args[1]
			return vmops.VMs(s).SetDisk(ctx, r)
		}),
	}
	return withVM(c, command.Bind(cmd, &r))
}

func disk(c *command.Cluster) *cobra.Command {
	return command.Group(&cobra.Command{Use: "disk", Short: "Add, change and remove a VM's disks"},
		diskAdd(c), diskSet(c), diskRemove(c))
}

func stop(c *command.Cluster) *cobra.Command {
	var r vmops.StopVM
	cmd := &cobra.Command{
		Use: "stop NAME", Short: "Shut down a VM and detach its volumes", Args: cobra.ExactArgs(1), Example: "  cairn vm stop web\n  cairn vm stop web --timeout 10s\n  cairn vm stop web --force",
		Long: `Ask a VM's guest to shut down, and detach its volumes. If the guest is still running after a minute, the
command fails and leaves it running. Only --force and --timeout cut its power.`,
		RunE: func(cmd *cobra.Command, args []string) error {
			r.VM = args[0]
			return c.With(cmd.Context(), vmops.ShutdownWait(r.Timeout)+command.Wait, func(ctx context.Context, s *admin.Session) error { return vmops.VMs(s).Stop(ctx, r) })
		},
	}
	return command.Bind(cmd, &r)
}

func reboot(c *command.Cluster) *cobra.Command {
	var r vmops.RebootVM
	cmd := &cobra.Command{
		Use: "reboot NAME", Short: "Reboot a VM gracefully", Args: cobra.ExactArgs(1), Example: "  cairn vm reboot web\n  cairn vm reboot web --timeout 10s",
		RunE: func(cmd *cobra.Command, args []string) error {
			r.VM = args[0]
			return c.With(cmd.Context(), vmops.ShutdownWait(r.Timeout)+command.Wait, func(ctx context.Context, s *admin.Session) error { return vmops.VMs(s).Reboot(ctx, r) })
		},
	}
	return command.Bind(cmd, &r)
}

func reset(c *command.Cluster) *cobra.Command {
	return &cobra.Command{
		Use: "reset NAME", Short: "Hard-reset a VM", Args: cobra.ExactArgs(1), Example: "  cairn vm reset web",
		Annotations: command.Acts(),
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			return vmops.VMs(s).Reset(ctx, args[0])
		}),
	}
}

func simple(c *command.Cluster, use, short string, run func(vmops.VMService, context.Context, string) error) *cobra.Command {
	return &cobra.Command{
		Use: use + " NAME", Short: short, Args: cobra.ExactArgs(1), Example: "  cairn vm " + use + " web",
		Annotations: command.Sets("guest"),
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			return run(vmops.VMs(s), ctx, args[0])
		}),
	}
}

func list(c *command.Cluster) *cobra.Command {
	var out output.Flag
	var deleted bool
	cmd := out.On(&cobra.Command{
		Example: "  cairn vm ls\n  cairn vm ls --deleted",
		Use:     "ls", Short: "List VMs", Args: cobra.NoArgs,
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, _ []string) error {
			if deleted {
				return listDeleted(ctx, s, &out)
			}
			all, err := vmops.VMs(s).List(ctx)
			if err != nil {
				return err
			}
			l := out.List("VM", "STATE", "HOST", "CPUS", "MEMORY", "DISKS")
			for _, vm := range all {
				w := vmops.VMs(s).View(ctx, vm)
				l.Add(w, w.Name, w.State, units.Dash(w.Host), fmt.Sprint(w.CPUs), ids.FormatSize(w.Memory), fmt.Sprint(w.Disks))
			}
			return l.End(nil)
		}),
	})
	cmd.Flags().BoolVar(&deleted, "deleted", false, "list the deleted VMs that can be undeleted")
	return cmd
}

func show(c *command.Cluster) *cobra.Command {
	var out output.Flag
	var r vmops.ShowVM
	cmd := out.On(&cobra.Command{
		Example: "  cairn vm show web\n  cairn vm show web --qemu",
		Use:     "show NAME", Short: "Show a VM", Args: cobra.ExactArgs(1),
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			r.VM = args[0]
			w, err := vmops.VMs(s).Show(ctx, r)
			if err != nil {
				return err
			}
			return out.Show(w, nil, w.Rows())
		}),
	})
	return command.Bind(cmd, &r)
}

// withVM adds -o json to a command whose first argument is a VM. It prints what `cairn vm show` does.
func withVM(c *command.Cluster, cmd *cobra.Command) *cobra.Command {
	return c.WithObject(cmd, func(ctx context.Context, s *admin.Session, args []string) (any, error) {
		return vmops.VMs(s).Show(ctx, vmops.ShowVM{VM: args[0]})
	})
}

// aliasFlag gives one of cmd's flags a second name.
func aliasFlag(cmd *cobra.Command, name, of string) {
	f := *cmd.Flags().Lookup(of)
	f.Name, f.Usage, f.Annotations = name, "same as --"+of, nil
	cmd.Flags().AddFlag(&f)
	command.Local(cmd, f.Usage, name)
}
