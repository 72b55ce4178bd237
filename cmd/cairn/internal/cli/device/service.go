// This file has the client of the device service, and `cairn device serve`, which runs the service.

package device

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os/user"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/userops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/device"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/meta/audit"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/nbd/kernel"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// deviceService is a client of this machine's device service.
type deviceService struct {
	c      *command.Cluster
	folder string
}

// args returns the arguments that start the service for the selected cluster.
func (d *deviceService) args() []string {
	args := []string{"device", "serve", "--while-used", "--service", d.folder}
	if d.c.Dir != "" {
		args = append(args, "--dir", d.c.Dir)
	}
	if d.c.Meta != "" {
		args = append(args, "--meta", d.c.Meta)
	}
	return args
}

func (d *deviceService) attach(ctx context.Context, r *pb.AttachDeviceRequest, out output.Flag) (err error) {
	ctx, cancel := context.WithTimeout(ctx, command.Wait)
	defer cancel()
	c, err := device.Reach(ctx, d.folder, d.args())
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Close()) }()
	rep, err := c.AttachDevice(ctx, r)
	if err = device.Answer(rep, err); err != nil {
		return err
	}
	v := viewDevice(rep.Device)
	if out.JSON() {
		return out.Show(v, nil, nil)
	}
	if !r.Block {
		fmt.Println(v.URI)
		return nil
	}
	fmt.Println(v.Path)
	return nil
}

// detach detaches a volume from the service. If the service has no such volume, ours is false.
func (d *deviceService) detach(ctx context.Context, name string, force bool) (ours bool, err error) {
	c, err := device.Dial(ctx, d.folder)
	if err != nil {
		_, perr := kernel.ParseDevice(name)
		if perr == nil {
			err = nil
		}
		return false, err
	}
	defer func() { err = errors.Join(err, c.Close()) }()
	all, err := c.ListDevices(ctx, &pb.ListDevicesRequest{})
	if err = device.Answer(all, err); err != nil {
		return false, err
	}
	for _, v := range all.Devices {
		if name != v.Volume && name != v.Path && name != device.IDName(v.Volume, v.VolumeId) {
			continue
		}
		rep, err := c.DetachDevice(ctx, &pb.DetachDeviceRequest{Volume: v.Volume, Force: force})
		return true, device.Answer(rep, err)
	}
	if _, err := kernel.ParseDevice(name); err != nil {
		return false, status.Errorf(status.NotFound, "volume %s is not attached on this machine; see `cairn device ls`", name)
	}
	return false, nil
}

// absent reports whether a volume or device is certainly not attached. It asks the service's saved
// state, because attachments outlive the service.
func (d *deviceService) absent(name string) bool {
	if index, err := kernel.ParseDevice(name); err == nil {
		devices, err := kernel.Devices()
		if err != nil || slices.ContainsFunc(devices, func(v kernel.Device) bool { return v.Index == index }) {
			return false
		}
	}
	return !device.MayBeAttached(d.folder, name)
}

// list merges the service's volumes with the kernel's NBD devices, and prints the faults of both.
func (d *deviceService) list(ctx context.Context) (out []deviceView, err error) {
	seen := map[string]bool{}
	if c, err := device.Dial(ctx, d.folder); err == nil { // otherwise no service runs, so it has no volumes
		rep, err := c.ListDevices(ctx, &pb.ListDevicesRequest{})
		if err = errors.Join(device.Answer(rep, err), c.Close()); err != nil {
			return nil, err
		}
		for _, v := range rep.Devices {
			out = append(out, viewDevice(v))
			if seen[v.Path] = true; v.Why != "" {
				command.Say("warning: volume %s is %s: %s", v.Volume, v.State, v.Why)
			}
		}
		sayFaults(rep.Detail)
	}
	devices, err := kernel.Devices()
	for _, v := range devices {
		if !seen[v.Path] {
			out = append(out, deviceView{Path: v.Path, URI: v.URI, SizeBytes: v.SizeBytes})
			sayFaults(kernel.Faults(v))
		}
	}
	return out, err
}

func sayFaults(lines string) {
	for fault := range strings.Lines(lines) {
		command.Say("warning: %s", strings.TrimSpace(fault))
	}
}

func deviceServe(d *deviceService) *cobra.Command {
	var mode, groupName, format string
	var node device.NodeConfig
	cfg := &node.Config
	cmd := &cobra.Command{
		Use:   "serve",
		Short: "Run the device service, which serves volumes to local programs",
		Long: `Run the device service, which serves a cluster's volumes to programs on this machine. Attachments
survive a restart of the service, and programs that reconnect can continue.

Volumes are served by the host on this machine, if there is one, or else by a host in its zone.

With --node and --login, it runs in a pod on a Kubernetes node. It then loads the nbd module, follows
changes of the credential, and stands by while another device service runs in its directory.`,
		Example: "  cairn device serve --group kvm",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			cfg.Who, cfg.Dir, cfg.Log = command.Who(), d.folder, command.Log(format)
			if err := audit.CheckForward(cfg.AuditForward); err != nil {
				return command.Usagef("--audit-forward: %w", err)
			}
			m, err := strconv.ParseUint(mode, 8, 32)
			if err != nil || m == 0 || m > 0o777 {
				return command.Usagef("--mode %s is not a valid file mode, such as 0660", mode)
			}
			cfg.Mode = fs.FileMode(m)
			if groupName != "" {
				g, err := user.LookupGroup(groupName)
				if err != nil {
					return command.Usagef("--group: %w", err)
				}
				if cfg.GID, err = strconv.Atoi(g.Gid); err != nil {
					return err
				}
			}
			if cfg.Node != "" || node.Login != "" || node.Health != "" || cmd.Flags().Changed("stop-delay") {
				return serveNode(cmd.Context(), node)
			}
			s, err := d.c.Connect()
			if err != nil {
				return err
			}
			defer func() { err = errors.Join(err, s.Meta.Close()) }()
			cfg.Meta = s.Meta
			startup := command.Starting(cfg.Log)
			return startup.Result(cmd.Context(), device.Run(cmd.Context(), *cfg, startup.Ready))
		},
	}
	cmd.Flags().StringVar(&cfg.AuditForward, "audit-forward", "", "also send the audit log to journal, syslog, or the URL of a syslog server")
	cmd.Flags().StringVar(&mode, "mode", "0660", "file mode of the NBD socket")
	cmd.Flags().StringVar(&groupName, "group", "", "group whose members may open volumes")
	cmd.Flags().BoolVar(&cfg.WhileUsed, "while-used", false, "exit when no volume has been attached for 10 seconds")
	cmd.Flags().StringVar(&format, "log-format", "text", "log format: text or json")
	cmd.Flags().StringVar(&cfg.Host, "host", "", "host that runs on this machine (default: the one whose address this machine has)")
	cmd.Flags().StringVar(&cfg.Zone, "zone", "", "zone of this machine (default: that of its host or Kubernetes node)")
	cmd.Flags().StringVar(&cfg.Node, "node", "", "name of the Kubernetes node on which the service runs in a pod")
	cmd.Flags().StringVar(&node.Login, "login", "", "with --node: directory with the credential, which may be read-only")
	cmd.Flags().StringVar(&node.Health, "health", "", "with --node: address on which to answer GET /healthz, such as 127.0.0.1:9809")
	units.SpanVar(cmd.Flags(), &node.StopDelay, "stop-delay", 25*time.Second, "with --node: how long to keep serving attached volumes after SIGTERM")
	return cmd
}

// serveNode runs the device service in a pod.
func serveNode(ctx context.Context, cfg device.NodeConfig) error {
	switch {
	case cfg.Node == "" || cfg.Login == "":
		return command.Usagef("in a pod, give both --node and --login")
	case strings.ContainsAny(cfg.Node, "/#@"):
		return command.Usagef("--node %s is not the name of a Kubernetes node", cfg.Node)
	case cfg.WhileUsed:
		return command.Usagef("--while-used cannot be combined with --node")
	}
	if err := kernel.Load(); err != nil {
		return fmt.Errorf("%w; a pod needs hostNetwork, privileges and the node's /lib/modules", err)
	}
	cfg.Who = device.NodeUser(cfg.Node)
	cfg.Connect = func(l *userops.Login) *metaclient.Client {
		return metaclient.New(metaclient.Config{Addrs: l.Meta, Keys: l.Keys, Who: cfg.Who, GiveUp: command.GiveUp, DialOptions: l.Restores(cfg.Log).DialOptions()})
	}
	return device.RunNode(ctx, cfg, command.Starting(cfg.Log).Ready)
}
