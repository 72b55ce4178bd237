// This file implements `cairn vm rm`, `disk rm`, `undelete` and `ls --deleted`.

package vm

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/output"
)

func remove(c *command.Cluster) *cobra.Command {
	var r vmops.RemoveVM
	cmd := &cobra.Command{
		Use: "rm NAME", Short: "Delete a VM; it can be undeleted for a day", Args: cobra.ExactArgs(1),
		Long: `Delete a stopped VM, with its UEFI variables, TPM state, cloud-init seed and disc. Its disks are kept,
unless you add --disks. A TPM state that has been used may hold the only key to them, so deleting it takes --delete-tpm.
The VM's name and addresses are free at once. "cairn vm undelete" brings it back, with its snapshots.`,
		Example: "  cairn vm rm web\n  cairn vm undelete web\n  cairn vm rm scratch --disks --now",
		RunE: c.Run(command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			r.VM = args[0]
			return vmops.VMs(s).Remove(ctx, r)
		}),
	}
	return command.Bind(cmd, &r)
}

func diskRemove(c *command.Cluster) *cobra.Command {
	var r vmops.RemoveVMDisk
	return command.Bind(&cobra.Command{
		Use: "rm NAME VOLUME", Short: "Remove a disk from a VM, even while the VM runs; the volume is kept", Args: cobra.ExactArgs(2), Example: "  cairn vm disk rm web data",
		RunE: c.Run(2*command.Wait, func(ctx context.Context, s *admin.Session, args []string) error {
			r.VM, r.Volume = args[0], args[1]
			return vmops.VMs(s).RemoveDisk(ctx, r)
		}),
	}, &r)
}

func undelete(c *command.Cluster) *cobra.Command {
	var r vmops.UndeleteVM
	var out output.Flag
	cmd := out.On(&cobra.Command{
		Use: "undelete NAME|id:N", Short: "Undelete a VM", Args: cobra.ExactArgs(1),
		Long:    "Bring a deleted VM back as a stopped VM, with its snapshots and addresses. Its deleted volumes are undeleted too.",
		Example: "  cairn vm ls --deleted\n  cairn vm undelete web\n  cairn vm undelete id:7 --name web-old --new-addresses",
		RunE: c.Run(wholeWait, func(ctx context.Context, s *admin.Session, args []string) error {
			r.VM = args[0]
			vm, err := vmops.VMs(s).Undelete(ctx, r)
			if err != nil {
				return err
			}
			return showResult(ctx, s, &out, vm.Name)
		}),
	})
	return command.Bind(cmd, &r)
}

func listDeleted(ctx context.Context, s *admin.Session, out *output.Flag) error {
	all, err := vmops.VMs(s).Deleted(ctx)
	if err != nil {
		return err
	}
	l := out.List("VM", "ID", "DELETED", "UNTIL", "DISKS")
	for _, w := range all {
		l.Add(w, w.Name, fmt.Sprintf("id:%d", w.ID), w.Deleted, w.Until, fmt.Sprint(w.Disks))
	}
	return l.End(nil)
}
