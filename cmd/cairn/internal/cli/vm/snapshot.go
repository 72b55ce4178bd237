// This file implements `cairn vm snapshot`, `rollback` and `clone`.

package vm

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/proto/ids"
)

// wholeWait is the timeout of a command that attaches each of a VM's volumes.
const wholeWait = 4 * command.Wait

// snapshot returns `cairn vm snapshot`, which both creates a snapshot and has subcommands.
func snapshot(c *command.Cluster) *cobra.Command {
	cmd := snapshotCreate(c)
	cmd.Use, cmd.Short, cmd.Args = "snapshot VM[@NAME]", "Create, list and delete snapshots of whole VMs", cobra.ArbitraryArgs
	cmd.AddCommand(snapshotCreate(c), snapshotList(c), snapshotRemove(c))
	return cmd
}

func snapshotCreate(c *command.Cluster) *cobra.Command {
	var r vmops.SnapshotVM
	var out output.Flag
	cmd := out.On(&cobra.Command{
		Use: "create VM[@NAME]", Short: "Create a snapshot of a VM's definition and all its volumes", Args: cobra.ExactArgs(1),
		Long: `Create a snapshot of a VM's definition, disks, cloud-init seed, UEFI variables and TPM state, all at
one instant. The VM may be running, paused or stopped. Its memory is not saved.

If the guest runs qemu-guest-agent, its file systems are frozen for the snapshot, for at most 10 s.`,
		Example: "  cairn vm snapshot create web@before-upgrade\n  cairn vm snapshot ls web\n  cairn vm rollback web@before-upgrade --restart",
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) != 1 {
				return command.Usagef("name one VM to snapshot, or use create, ls or rm: see `%s --help`", cmd.CommandPath())
			}
			vm, name := ids.ParseName(args[0])
			if ids.IsSnapshot(args[0]) && (name == "" || r.Name != "" && r.Name != name) {
				return command.Usagef("give the snapshot one name: VM@NAME, or --name")
			}
			return c.With(cmd.Context(), wholeWait, func(ctx context.Context, s *admin.Session) error {
				r.VM, r.Name = vm, cmp.Or(name, r.Name)
				snap, err := vmops.VMs(s).Snapshot(ctx, r)
				if err != nil {
					return err
				}
				return out.Result(vmops.ViewVMSnapshot(snap), ids.SnapshotName(vm, snap.Name))
			})
		},
	})
	return command.Bind(cmd, &r)
}

func snapshotList(c *command.Cluster) *cobra.Command {
	var out output.Flag
	return out.On(&cobra.Command{
		Use: "ls [VM]", Aliases: []string{"list"}, Short: "List snapshots of VMs", Args: cobra.MaximumNArgs(1),
		Example: "  cairn vm snapshot ls web\n  cairn vm snapshot ls -o json",
		RunE: c.Run(command.Long, func(ctx context.Context, s *admin.Session, args []string) error {
			all, err := vmops.VMs(s).ListSnapshots(ctx, strings.Join(args, ""))
			if err != nil {
				return err
			}
			l := out.List("SNAPSHOT", "TAKEN", "FROZEN", "OWNER", "DISKS", "MISSING")
			for _, w := range all {
				l.Add(w, ids.SnapshotName(w.VM, w.Name), w.Created, yesNo(w.Frozen), units.Dash(w.Owner), fmt.Sprint(w.Disks), units.Dash(strings.Join(w.Missing, ",")))
			}
			return l.End(nil)
		}),
	})
}

func yesNo(b bool) string {
	if b {
		return "yes"
	}
	return "no"
}

func snapshotRemove(c *command.Cluster) *cobra.Command {
	var r vmops.RemoveVMSnapshot
	cmd := command.Bind(&cobra.Command{
		Use: "rm VM@SNAPSHOT…", Short: "Delete snapshots of VMs and reclaim their space", Args: cobra.MinimumNArgs(1),
		Long:    "Delete snapshots of VMs, each with the snapshots of all its volumes. A snapshot that has clones is not deleted.",
		Example: "  cairn vm snapshot rm web@before-upgrade",
		RunE: c.Run(volumeops.ReclaimWait, func(ctx context.Context, s *admin.Session, args []string) error {
			for _, arg := range args {
				vm, name, err := vmops.WantVMSnapshot(arg)
				if err == nil {
					r.VM, r.Snapshot = vm, name
					err = vmops.VMs(s).RemoveSnapshot(ctx, r)
				}
				if err != nil {
					return err
				}
			}
			return nil
		}),
	}, &r)
	return command.WithResult(cmd, func(_ context.Context, args []string) (any, error) { return map[string][]string{"removed": args}, nil })
}

func rollback(c *command.Cluster) *cobra.Command {
	var r vmops.RollbackVM
	var out output.Flag
	cmd := out.On(&cobra.Command{
		Use: "rollback VM@SNAPSHOT", Short: "Roll a VM back to a snapshot", Args: cobra.ExactArgs(1),
		Long: `Roll a VM's definition and all its volumes back to a snapshot. Each volume's previous contents
are kept for 24 hours, as a snapshot that "cairn snapshot ls --all" lists.

A disk that was added after the snapshot leaves the VM, and is kept unchanged. A disk that was removed
returns. The VM keeps its tenant and its placement settings.`,
		Example: "  cairn vm rollback web@before-upgrade --restart\n  cairn vm rollback web@monday --without web-data",
		RunE: c.Run(wholeWait+vmops.DefaultShutdownTimeout, func(ctx context.Context, s *admin.Session, args []string) (err error) {
			if r.VM, r.Snapshot, err = vmops.WantVMSnapshot(args[0]); err != nil {
				return err
			}
			if err := vmops.VMs(s).Rollback(ctx, r); err != nil {
				return err
			}
			return showResult(ctx, s, &out, r.VM)
		}),
	})
	return command.Bind(cmd, &r)
}

// showResult prints what `cairn vm show` does, if the user has asked for JSON.
func showResult(ctx context.Context, s *admin.Session, out *output.Flag, name string) error {
	if !out.JSON() {
		return nil
	}
	vm, err := vmops.VMs(s).Get(ctx, name)
	if err != nil {
		return fmt.Errorf("the command succeeded, but its result cannot be read: %w", err)
	}
	return out.Show(vmops.VMs(s).View(ctx, vm), nil, nil)
}

func clone(c *command.Cluster) *cobra.Command {
	var r vmops.CloneVM
	var out output.Flag
	cmd := out.On(&cobra.Command{
		Use: "clone VM[@SNAPSHOT] NEW", Short: "Create a VM as a copy-on-write clone of another", Args: cobra.ExactArgs(2),
		Long: `Create a stopped VM from a snapshot of another, or from its present state. The disks are copy-on-write
clones. The new VM gets its own MAC and IP addresses. If it has a cloud-init seed, its guest also gets
its own host name and instance ID.

The TPM state is copied, so that disks that are sealed to the TPM still open. The clone then has the
same TPM keys as the original. Use --new-tpm if nothing is sealed.`,
		Example: "  cairn vm clone web@before-upgrade web-test --no-nics\n  cairn vm clone web web2 --new-tpm",
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			if r.VM, r.Name = args[0], args[1]; ids.IsSnapshot(r.VM) {
				if r.VM, r.Snapshot, err = vmops.WantVMSnapshot(args[0]); err != nil {
					return err
				}
			}
			return c.With(cmd.Context(), 2*wholeWait, func(ctx context.Context, s *admin.Session) error {
				if _, err := vmops.VMs(s).Clone(ctx, r); err != nil {
					return err
				}
				return showResult(ctx, s, &out, r.Name)
			})
		},
	})
	command.Bind(cmd, &r).MarkFlagsMutuallyExclusive("nic", "no-nics")
	return cmd
}
