// Package vm implements `cairn vm`. `cairn vm xml` is implemented by package libvirt.
package vm

import (
	"context"
	"fmt"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/machine"
)

// Command returns `cairn vm`.
func Command(c *command.Cluster) *cobra.Command {
	return command.Group(&cobra.Command{Use: "vm", Short: "Manage virtual machines"},
		create(c), list(c), show(c), start(c), stop(c), reboot(c), reset(c), remove(c), set(c), disk(c), cdrom(c), console(c), exec(c), display(c), logs(c), migrate(c), nic(c), network(c),
		snapshot(c), rollback(c), clone(c), undelete(c), backUp(c), restore(c),
		simple(c, "pause", "Pause a VM, keeping its memory", admin.VMService.Pause),
		simple(c, "resume", "Resume a paused VM", admin.VMService.Resume))
}

// vmFlags are the flags for the parts of a VM's definition that `cairn vm set` can change.
type vmFlags struct {
	vm       *pb.VM
	needs    needFlags
	hardware hardwareFlags
}

func (v *vmFlags) register(cmd *cobra.Command) {
	v.vm = &pb.VM{Desired: "stopped", Needs: &pb.VMNeeds{}}
	f := cmd.Flags()
	units.SizeVar(f, &v.vm.MemoryBytes, "memory", "512M", "memory size, such as 512M or 4G")
	f.Uint32Var(&v.vm.Cpus, "cpus", 1, "number of vCPUs")
	v.hardware.register(f)
	v.needs.register(f, v.vm.Needs)
	f.StringVar(&v.vm.Kernel, "kernel", "", "kernel file on the host, for direct boot (default: boot from disk)")
	f.StringVar(&v.vm.Initrd, "initrd", "", "initial RAM disk for --kernel")
	f.StringVar(&v.vm.Append, "append", "", "kernel command line for --kernel; visible to all users on the host's machine")
	f.StringSliceVar(&v.vm.Boot, "boot", nil, "volumes, CD-ROM drives (cdrom0) and NICs (nic0) to boot from first, in this order (default: the disks, then the drives)")
	registerProfile(f, v.vm)
	f.StringVar(&v.vm.Display, "display", "", "display type: vnc, which \"cairn vm display\" shows (default: serial console only)")
}

// into validates the flags, makes their paths absolute, and completes v.vm.
func (v *vmFlags) into(name string, disks int) (err error) {
	vm := v.vm
	is := machine.Spec{Name: name, CPUs: int(vm.Cpus), MemoryBytes: vm.MemoryBytes, Kernel: vm.Kernel, Initrd: vm.Initrd, Append: vm.Append, Disks: make([]machine.Disk, disks)}
	if err := is.Possible(); err != nil { // otherwise every start would fail
		return err
	}
	for _, p := range []*string{&vm.Kernel, &vm.Initrd} {
		if *p != "" {
			if *p, err = filepath.Abs(*p); err != nil {
				return err
			}
		}
	}
	completeProfile(vm)
	if err := v.hardware.into(vm); err != nil {
		return err
	}
	return v.needs.into(vm.Needs)
}

func create(c *command.Cluster) *cobra.Command {
	var v vmFlags
	var from imageFlags
	var nics []string
	var transport string
	cmd := &cobra.Command{
		Use: "create NAME --volume VOLUME|--image IMAGE", Short: "Create a VM without starting it", Args: cobra.ExactArgs(1),
		Example: "  cairn vm create web --volume web-root --memory 512M --cpus 2\n  cairn vm create web2 --image debian-12 --size 20G --ssh-key ~/.ssh/id_ed25519.pub --nic bridge=br0\n  cairn vm create tiny --volume v --kernel vmlinuz --initrd initrd.img --append console=ttyS0",
		RunE: func(cmd *cobra.Command, args []string) error {
			v.vm.Name = args[0]
			if err := v.into(args[0], 1+len(v.vm.Disks)+from.extraDisks(v.vm)); err != nil {
				return err
			}
			var err error
			if v.vm.Nics, err = admin.ParseNICs(nics); err != nil {
				return err
			}
			return from.create(cmd, c, v.vm, transport)
		},
	}
	v.register(cmd)
	cmd.Flags().StringVar(&v.vm.Volume, "volume", "", "volume for the first disk")
	cmd.Flags().StringVar(&v.vm.Firmware, "firmware", "", "firmware: uefi, or uefi-secure for Secure Boot (default: BIOS)")
	cmd.Flags().StringArrayVar(&v.vm.Disks, "disk", nil, "additional volume; may be repeated")
	cmd.Flags().StringArrayVar(&nics, "nic", nil, "NIC: bridge=BRIDGE[,vlan=N][,mac=MAC][,ip=ADDRESS][,allow=tcp:PORT][,model=e1000e][,boot-file=URL], network=NETWORK, or "+
		"user[,forward=PORT:PORT] for NAT in tests; may be repeated; the flags of \"cairn vm nic set\" are options too")
	cmd.Flags().StringVar(&transport, "transport", "", "transport of all its disks: nbd or vhost-user (default: nbd)")
	from.register(cmd)
	return withVM(c, cmd)
}

func set(c *command.Cluster) *cobra.Command {
	var v vmFlags
	var firmware string
	var files seedFlags
	var discs discsFlag
	var tpm bool
	cmd := &cobra.Command{
		Use: "set NAME", Short: "Change a VM, immediately where possible and otherwise at its next start", Args: cobra.ExactArgs(1),
		Example: "  cairn vm set web --cpus 4 --memory 4G\n  cairn vm set web --apart db --label rack=r1 --label zone=\n  cairn vm set web --restart never --priority 5\n  cairn vm set web --firmware uefi-secure --tpm --cdrom ''",
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := v.into(args[0], 1); err != nil {
				return err
			}
			var flags []string
			cmd.Flags().Visit(func(f *pflag.Flag) { flags = append(flags, f.Name) })
			if firmware == "bios" {
				firmware = ""
			}
			keys, userData, err := files.read()
			if err != nil {
				return err
			}
			content := admin.SeedChange{Keys: ifChanged(cmd, "ssh-key", keys), UserData: ifChanged(cmd, "user-data", userData)}
			devices := admin.VMDevices{Firmware: ifChanged(cmd, "firmware", firmware), TPM: ifChanged(cmd, "tpm", tpm), CDROMs: ifChanged(cmd, "cdrom", []string(discs))}
			return c.With(cmd.Context(), 2*command.Wait, func(ctx context.Context, s *admin.Session) error {
				return s.VMs().Update(ctx, args[0], v.vm, flags, devices, content)
			})
		},
	}
	v.register(cmd)
	f := cmd.Flags()
	f.StringVar(&firmware, "firmware", "", "firmware of a stopped VM: bios, uefi or uefi-secure; another firmware starts with new UEFI variables")
	f.StringArrayVar(&files.keys, "ssh-key", nil, "file with SSH public keys that replace those in the cloud-init seed, from the next boot; may be repeated; '' removes all")
	f.StringVar(&files.userData, "user-data", "", "file that replaces the cloud-init user data, which runs at the next boot; '' removes it")
	f.BoolVar(&tpm, "tpm", false, "add a TPM 2.0 device to a stopped VM; --tpm=false removes it")
	f.Var(&discs, "cdrom", "ISO image for each CD-ROM drive of a stopped VM, or - for an empty drive; may be repeated; '' removes all drives")
	return cmd
}

// ifChanged returns a pointer to value if the flag was given, even with an empty value.
func ifChanged[T any](cmd *cobra.Command, flag string, value T) *T {
	if !cmd.Flags().Changed(flag) {
		return nil
	}
	return &value
}

func diskAdd(c *command.Cluster) *cobra.Command {
	var role, transport, bus string
	cmd := &cobra.Command{
		Use: "add NAME VOLUME", Short: "Add a volume to a VM as a disk, even while the VM runs", Args: cobra.ExactArgs(2),
		Example: "  cairn vm disk add web data\n  cairn vm disk add web db --transport vhost-user\n  cairn vm disk add web old-tpm --as tpm",
		RunE: c.Run(2*command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			return s.VMs().AddDisk(ctx, args[0], args[1], role, transport, bus)
		}),
	}
	cmd.Flags().StringVar(&role, "as", "", "role in which the volume replaces a stopped VM's own, and is deleted with the VM: tpm, firmware, seed or cdrom")
	cmd.Flags().StringVar(&transport, "transport", "", "transport of the disk: nbd or vhost-user (default: nbd)")
	cmd.Flags().StringVar(&bus, "bus", "", "bus of the disk: virtio, or sata if the VM is stopped (default: virtio)")
	return withVM(c, cmd)
}

func diskSet(c *command.Cluster) *cobra.Command {
	var transport, bus string
	cmd := &cobra.Command{
		Use: "set NAME VOLUME", Short: "Change the transport or the bus of a VM's disk, from the VM's next start", Args: cobra.ExactArgs(2),
		Example: "  cairn vm disk set web data --transport vhost-user\n  cairn vm disk set win c --bus virtio",
		PreRunE: func(*cobra.Command, []string) error {
			if transport == "" && bus == "" {
				return command.Usagef("nothing to change: add --transport nbd, --transport vhost-user, --bus virtio or --bus sata")
			}
			return nil
		},
		RunE: c.Run(2*command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			return s.VMs().SetDisk(ctx, args[0], args[1], transport, bus)
		}),
	}
	cmd.Flags().StringVar(&transport, "transport", "", "transport of the disk: nbd or vhost-user")
	cmd.Flags().StringVar(&bus, "bus", "", "bus of the disk: virtio or sata")
	return withVM(c, cmd)
}

func disk(c *command.Cluster) *cobra.Command {
	return command.Group(&cobra.Command{Use: "disk", Short: "Add, change and remove a VM's disks"},
		diskAdd(c), diskSet(c),
		&cobra.Command{
			Use: "rm NAME VOLUME", Short: "Remove a disk from a VM, even while the VM runs; the volume is kept", Args: cobra.ExactArgs(2), Example: "  cairn vm disk rm web data",
			RunE: c.Run(2*command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
				return s.VMs().RemoveDisk(ctx, args[0], args[1])
			}),
		})
}

func stop(c *command.Cluster) *cobra.Command {
	var force bool
	var timeout time.Duration
	cmd := &cobra.Command{
		Use: "stop NAME", Short: "Shut down a VM and detach its volumes", Args: cobra.ExactArgs(1), Example: "  cairn vm stop web\n  cairn vm stop web --timeout 10s\n  cairn vm stop web --force",
		RunE: func(cmd *cobra.Command, args []string) error {
			return graceful(cmd.Context(), c, timeout, func(ctx context.Context, s *admin.Session) error {
				return s.VMs().Stop(ctx, args[0], force, timeout)
			})
		},
	}
	cmd.Flags().BoolVar(&force, "force", false, "force the VM off without a guest shutdown")
	units.SpanVar(cmd.Flags(), &timeout, "timeout", admin.DefaultShutdownTimeout, "time for the guest to shut down before it is forced off")
	return cmd
}

// graceful validates a shutdown timeout, and runs f with a deadline that allows for it.
func graceful(ctx context.Context, c *command.Cluster, timeout time.Duration, f func(ctx context.Context, s *admin.Session) error) error {
	if timeout < time.Millisecond || timeout > time.Hour {
		return status.Errorf(status.Invalid, "--timeout %v must be between 1ms and 1h; to skip the guest shutdown, use --force or `cairn vm reset`", timeout)
	}
	return c.With(ctx, timeout+command.Wait, f)
}

func reboot(c *command.Cluster) *cobra.Command {
	var timeout time.Duration
	cmd := &cobra.Command{
		Use: "reboot NAME", Short: "Reboot a VM gracefully", Args: cobra.ExactArgs(1), Example: "  cairn vm reboot web\n  cairn vm reboot web --timeout 10s",
		RunE: func(cmd *cobra.Command, args []string) error {
			return graceful(cmd.Context(), c, timeout, func(ctx context.Context, s *admin.Session) error {
				return s.VMs().Reboot(ctx, args[0], timeout)
			})
		},
	}
	units.SpanVar(cmd.Flags(), &timeout, "timeout", admin.DefaultShutdownTimeout, "time for the guest to shut down before it is reset")
	return cmd
}

func reset(c *command.Cluster) *cobra.Command {
	return &cobra.Command{
		Use: "reset NAME", Short: "Hard-reset a VM", Args: cobra.ExactArgs(1), Example: "  cairn vm reset web",
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			return s.VMs().Reset(ctx, args[0])
		}),
	}
}

func simple(c *command.Cluster, use, short string, run func(admin.VMService, context.Context, string) error) *cobra.Command {
	return &cobra.Command{
		Use: use + " NAME", Short: short, Args: cobra.ExactArgs(1), Example: "  cairn vm " + use + " web",
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			return run(s.VMs(), ctx, args[0])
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
			all, err := s.VMs().List(ctx)
			if err != nil {
				return err
			}
			l := out.List("VM", "STATE", "HOST", "CPUS", "MEMORY", "DISKS")
			for _, vm := range all {
				w := s.VMs().View(ctx, vm)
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
	var qemu bool
	cmd := out.On(&cobra.Command{
		Example: "  cairn vm show web\n  cairn vm show web --qemu",
		Use:     "show NAME", Short: "Show a VM", Args: cobra.ExactArgs(1),
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			vm, err := s.VMs().Get(ctx, args[0])
			if err != nil {
				return err
			}
			w := s.VMs().View(ctx, vm)
			if qemu {
				if w.QEMU, err = s.VMs().Inspect(ctx, vm); err != nil {
					return err
				}
			}
			return out.Show(w, nil, w.Rows())
		}),
	})
	cmd.Flags().BoolVar(&qemu, "qemu", false, "also show QEMU's command line and the state that QEMU reports")
	return cmd
}

// withVM adds -o json to a command whose first argument is a VM. It prints what `cairn vm show` does.
func withVM(c *command.Cluster, cmd *cobra.Command) *cobra.Command {
	return c.WithObject(cmd, func(ctx context.Context, s *admin.Session, args []string) (any, error) {
		vm, err := s.VMs().Get(ctx, args[0])
		if err != nil {
			return nil, err
		}
		return s.VMs().View(ctx, vm), nil
	})
}
