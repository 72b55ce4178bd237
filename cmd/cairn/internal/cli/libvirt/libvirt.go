// Package libvirt implements `cairn libvirt`, `cairn vm xml` and `cairn volume xml`.
package libvirt

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/internal/text"
	"github.com/cairnstore/cairn/vmhook/libvirt"
)

// VolumeXML returns `cairn volume xml`.
func VolumeXML(c *command.Cluster) *cobra.Command {
	var r vmops.DiskXML
	cmd := &cobra.Command{
		Use: "xml NAME", Short: "Print the libvirt disk XML for a volume", Args: cobra.ExactArgs(1),
		Example: "  cairn volume xml db --target vdb > disk.xml\n  virsh attach-device web disk.xml --persistent",
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			r.Name = args[0]
			text, err := vmops.VMs(s).LibvirtDiskXML(ctx, r)
			if err == nil {
				fmt.Println(text)
			}
			return err
		}),
	}
	return command.Bind(cmd, &r)
}

// DomainXML returns `cairn vm xml`.
func DomainXML(c *command.Cluster) *cobra.Command {
	var r vmops.MachineXML
	cmd := &cobra.Command{
		Use: "xml NAME", Short: "Print a VM as libvirt domain XML that uses the same volumes", Args: cobra.ExactArgs(1),
		Example: "  cairn vm xml web > web.xml\n  cairn vm stop web && virsh define web.xml && virsh start web",
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			r.Name = args[0]
			text, err := vmops.VMs(s).LibvirtXML(ctx, r)
			fmt.Print(text)
			return err
		}),
	}
	return command.Bind(cmd, &r)
}

// Command returns `cairn libvirt`.
func Command() *cobra.Command {
	var file, socket string
	hook := &cobra.Command{
		Use: "hook MACHINE OPERATION [WORD...]", Short: "Attach, arm and detach volumes from libvirt's QEMU hook", Args: cobra.MinimumNArgs(2),
		Example: "  cairn config sample libvirt-hook.sh > /etc/libvirt/hooks/qemu && chmod +x /etc/libvirt/hooks/qemu",
		RunE: func(cmd *cobra.Command, args []string) error {
			definition, err := text.ReadAll(cmd.InOrStdin(), libvirt.MaxDefinition)
			if err != nil || !libvirt.Concerns(args[1], string(definition)) {
				return err
			}
			cfg, err := config.LoadHost(file)
			if err != nil {
				return err
			}
			s := command.NewSession(cfg.MetaAddrs(), nil, command.GiveUp)
			defer s.Meta.Close()
			ctx, cancel := context.WithTimeout(cmd.Context(), command.Wait)
			defer cancel()
			changed, err := vmops.VMs(s).LibvirtHook(ctx, cfg.Name, cfg.NBD, args[1], string(definition))
			fmt.Print(changed)
			return err
		},
	}
	watch := &cobra.Command{
		Use: "watch", Short: "Monitor this host's libvirt domains that use cairn volumes", Args: cobra.NoArgs,
		Example: "  cairn libvirt watch --config /etc/cairn/host.toml",
		RunE: func(cmd *cobra.Command, _ []string) error {
			cfg, err := config.LoadHost(file)
			if err != nil {
				return err
			}
			s := command.NewSession(cfg.MetaAddrs(), nil, command.GiveUp)
			defer s.Meta.Close()
			log := command.Log(cfg.LogFormat)
			command.Starting(log).Done("watching")
			return vmops.VMs(s).WatchLibvirt(cmd.Context(), cfg.Name, cfg.NBD, socket, log)
		},
	}
	watch.Flags().StringVar(&socket, "socket", libvirt.DefaultSocket, "path of libvirtd's socket")
	cmd := command.Group(&cobra.Command{Use: "libvirt", Short: "Use volumes as disks of libvirt domains"}, watch, hook)
	cmd.PersistentFlags().StringVar(&file, "config", "/etc/cairn/host.toml", "configuration file of this machine's host")
	return cmd
}
