package vm

import (
	"context"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/text"
	"github.com/cairnstore/cairn/vmhook/seed"
)

// imageFlags are the flags of `cairn vm create` that create volumes for the VM.
type imageFlags struct {
	image, hostname, bus, key string
	discs                     discsFlag
	size                      uint64
	replicas                  uint32
	seedFlags
	tpm bool
}

func (i *imageFlags) register(cmd *cobra.Command) {
	f := cmd.Flags()
	f.StringVar(&i.image, "image", "", "image to clone as the first disk; the clone is named by --volume (default: the VM's name)")
	units.SizeVar(f, &i.size, "size", "", "size of the first disk, with --image (default: the size of the image)")
	f.StringArrayVar(&i.keys, "ssh-key", nil, "file with authorized SSH public keys, with --image; may be repeated")
	f.StringVar(&i.userData, "user-data", "", "cloud-init user data file, with --image")
	command.EncryptFlag(cmd, &i.key, "encrypt the new volumes, with --image; --encrypt=NAME selects the [[key]]")
	f.Uint32Var(&i.replicas, "replicas", 0, "number of replicas of the new volumes, with --image (default: the image's for the first disk)")
	f.Var(&i.discs, "cdrom", "ISO image for a CD-ROM drive, such as an installer, or - for an empty drive; may be repeated")
	f.StringVar(&i.bus, "bus", "", "bus of all its disks: virtio, or sata for guests without virtio drivers (default: virtio)")
	f.BoolVar(&i.tpm, "tpm", false, "add a TPM 2.0 device; requires swtpm on the hosts")
	f.StringVar(&i.hostname, "hostname", "", "hostname of the guest, with --image (default: the VM's name)")
}

// extraDisks returns the number of disks that the VM gets in addition to the named volumes.
func (i *imageFlags) extraDisks(vm *pb.VM) (n int) {
	for _, made := range append([]string{i.image, vm.Firmware}, i.discs...) {
		if made != "" {
			n++
		}
	}
	if i.tpm {
		n++
	}
	return n
}

// create creates the VM and any volumes that it needs.
func (i *imageFlags) create(cmd *cobra.Command, c *command.Cluster, vm *pb.VM, transport string) error {
	from := admin.VMFrom{Image: i.image, Size: i.size, CDROMs: i.discs, Bus: i.bus, TPM: i.tpm, WrappedBy: i.key, Replicas: i.replicas}
	if i.image == "" {
		for _, only := range []string{"size", "ssh-key", "user-data", "hostname", "encrypt", "replicas"} {
			if cmd.Flags().Changed(only) {
				return command.Usagef("--%s requires --image", only)
			}
		}
		if vm.Volume == "" {
			return command.Usagef("a VM needs a disk: name a volume with --volume, or an image with --image")
		}
	} else {
		first, err := i.seed(vm.Name)
		if err != nil {
			return err
		}
		from.Seed = &first
	}
	return c.With(cmd.Context(), 4*command.Wait, func(ctx context.Context, s *admin.Session) error {
		_, err := s.VMs().Create(ctx, vm, from, transport)
		return err
	})
}

// seed reads the cloud-init data for the guest's first boot.
func (i *imageFlags) seed(vm string) (first seed.Seed, err error) {
	if first.Hostname = i.hostname; first.Hostname == "" {
		first.Hostname = seed.HostnameOf(vm)
	}
	if slices.Contains(i.keys, "") {
		return first, command.Usagef("--ssh-key needs the name of a file")
	}
	if first.Keys, first.UserData, err = i.read(); err != nil {
		return first, err
	}
	return first, first.Possible()
}

// seedFlags name the files with the content of a cloud-init seed.
type seedFlags struct {
	keys     []string
	userData string
}

// read reads the files. An empty name stands for no file.
func (i *seedFlags) read() (all []string, userData []byte, err error) {
	for _, file := range i.keys {
		if file == "" {
			continue
		}
		b, err := text.ReadFile(admin.AtHome(file))
		if err != nil {
			return nil, nil, fmt.Errorf("cannot read the SSH keys: %w", err)
		}
		keys, err := seed.ParseKeys(b)
		if err != nil {
			return nil, nil, fmt.Errorf("%s: %w", file, err)
		}
		all = append(all, keys...)
	}
	if i.userData != "" {
		if userData, err = text.ReadFile(admin.AtHome(i.userData)); err != nil {
			return nil, nil, fmt.Errorf("cannot read the user data: %w", err)
		}
	}
	return all, userData, nil
}
