// Package device implements `cairn device` and `cairn csi`, which make volumes usable on machines
// that need not be hosts.
package device

import (
	"context"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/device"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/nbd/kernel"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

// Command returns `cairn device`.
func Command(c *command.Cluster) *cobra.Command {
	d := &deviceService{c: c}
	cmd := command.Group(&cobra.Command{Use: "device", Aliases: []string{"dev"}, Short: "Use volumes on any machine, as block devices or NBD sockets"},
		deviceAttach(d), deviceList(d), deviceDetach(d), deviceKeep(), deviceServe(d))
	cmd.PersistentFlags().StringVar(&d.folder, "service", device.DefaultDir(), "directory of this machine's device service")
	return cmd
}

func deviceAttach(d *deviceService) *cobra.Command {
	var kc kernel.Config
	var on string
	var socket, force bool
	var out output.Flag
	cmd := out.On(&cobra.Command{
		Use:         "attach VOLUME|URI",
		Short:       "Attach a volume as a block device on this machine and print its path",
		Annotations: command.Acts(),
		Long: `Attach a volume as a block device on this machine and print its path. The machine does not have to be
a host, but you must be logged in ("cairn login").

A local device service opens the volume on a host's gateway, and fails over to another host if that
one is lost. This command starts the service if it is not running.

With --socket, no block device is created. The command prints an NBD URI for local programs instead.

If the argument is the URI of an NBD export, that export becomes a block device without a cluster.`,
		Example: "  mkfs.ext4 $(cairn device attach db)\n  qemu-img info $(cairn device attach db --socket)\n  cairn device attach nbd://10.0.0.1/db",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if !strings.Contains(args[0], "://") {
				return d.attach(cmd.Context(), &pb.AttachDeviceRequest{Volume: args[0], Block: !socket, Force: force}, out)
			}
			kc.URI, kc.Index = args[0], -1
			if on != "" {
				i, err := kernel.ParseDevice(on)
				if err != nil {
					return err
				}
				kc.Index = i
			}
			ctx, cancel := context.WithTimeout(cmd.Context(), command.Wait)
			defer cancel()
			path, err := volumeops.AttachDevice(ctx, kc)
			if err != nil {
				return err
			}
			v := deviceView{Path: path, URI: kc.URI}
			devices, _ := kernel.Devices() // the device is attached even if its size cannot be read
			for _, d := range devices {
				if d.Path == path {
					v.SizeBytes = d.SizeBytes
				}
			}
			return out.Result(v, path)
		},
	})
	command.DeviceFlags(cmd, &kc)
	cmd.Flags().BoolVar(&socket, "socket", false, "for a volume: create no block device, and print a local NBD URI instead")
	cmd.Flags().BoolVar(&force, "force", false, "take the volume even if another client has it attached or is using it")
	cmd.Flags().StringVar(&on, "on", "", "block device to use for a URI, such as /dev/nbd3 (default: the first free one)")
	return cmd
}

// deviceView is the JSON output for a device.
type deviceView struct {
	Path      string `json:"path"` // empty if there is only a socket
	URI       string `json:"uri"`
	SizeBytes uint64 `json:"sizeBytes"`
	// The remaining fields are set for volumes that the device service attached.
	Volume        string  `json:"volume,omitempty"`
	Host          string  `json:"host,omitempty"`  // the host whose gateway currently serves the volume
	State         string  `json:"state,omitempty"` // connected, waiting or lost
	Why           string  `json:"why,omitempty"`
	Moves         uint64  `json:"moves,omitempty"`
	LongestWaitMs float64 `json:"longestWaitMs,omitempty"`
}

func viewDevice(d *pb.Device) deviceView {
	return deviceView{Path: d.Path, URI: d.Uri, SizeBytes: d.SizeBytes, Volume: d.Volume, Host: d.Host, State: d.State, Why: d.Why, Moves: d.Moves, LongestWaitMs: float64(d.LongestWaitUs) / 1000}
}

func deviceList(d *deviceService) *cobra.Command {
	var out output.Flag
	return out.On(&cobra.Command{
		Example: "  cairn device ls -o json",
		Use:     "ls", Short: "List the volumes and NBD devices attached on this machine", Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			all, err := d.list(cmd.Context())
			if err != nil {
				return err
			}
			l := out.List("DEVICE", "SIZE", "VOLUME", "HOST", "STATE", "URI")
			for _, v := range all {
				l.Add(v, units.Dash(v.Path), ids.FormatSize(v.SizeBytes), units.Dash(v.Volume), units.Dash(v.Host), units.Dash(v.State), units.Dash(v.URI))
			}
			return l.End(nil)
		},
	})
}

func deviceDetach(d *deviceService) *cobra.Command {
	var force bool
	cmd := &cobra.Command{
		Use: "detach VOLUME|DEVICE", Short: "Detach a volume or block device; unmount it first", Args: cobra.ExactArgs(1),
		Annotations: command.Removes(),
		Example:     "  umount /srv && cairn device detach db\n  cairn device detach /dev/nbd0",
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx, cancel := context.WithTimeout(cmd.Context(), command.Wait)
			defer cancel()
			repeat := command.RepeatOf(ctx)
			if repeat.IfExists && d.absent(args[0]) {
				repeat.Unchanged = true
				command.Say("%s is not attached on this machine", args[0])
				return nil
			}
			ours, err := d.detach(ctx, args[0], force)
			if ours || err != nil {
				return err
			}
			i, err := kernel.ParseDevice(args[0])
			if err != nil {
				return err
			}
			if err := kernel.CheckUnused(ctx, i); err != nil {
				return err
			}
			return kernel.Detach(ctx, i)
		},
	}
	cmd.Flags().BoolVar(&force, "force", false, "detach even if an NBD client is connected or the cluster is unreachable, but never an open block device")
	return cmd
}

func deviceKeep() *cobra.Command {
	var kc kernel.Config
	cmd := &cobra.Command{
		Use:   "keep INDEX URI",
		Short: "Keep a block device connected and resized (started automatically)",
		Long: `Keep a block device connected, and resize it when the volume grows, until it is detached. Attaching
starts one such process for each device. You can kill and restart it at any time. "cairn device ls"
reports the faults that it works around.`,
		Example: "  cairn device keep 0 nbd://10.0.0.1/db",
		Args:    cobra.ExactArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			i, err := kernel.ParseDevice(args[0])
			if err != nil {
				return err
			}
			kc.Index, kc.URI, kc.Log = i, args[1], command.Log("text")
			return kernel.KeepAndReport(cmd.Context(), kc)
		},
	}
	command.DeviceFlags(cmd, &kc)
	return cmd
}
