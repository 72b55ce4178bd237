// This file mounts the commands of the subpackages in the tree.

package cli

import (
	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/backup"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/bench"
	chaoscmd "github.com/cairnstore/cairn/cmd/cairn/internal/cli/chaos"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/cluster"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/config"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/device"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/host"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/image"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/key"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/libvirt"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/meta"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/net"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/notify"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/place"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/protect"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/snapshot"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/store"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/task"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/tenant"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/user"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/vm"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/volume"
)

// addCommands adds all commands to root, in the groups that --help shows.
func addCommands(c *command.Cluster, root *cobra.Command) {
	add := func(title string, commands ...*cobra.Command) {
		root.AddGroup(&cobra.Group{ID: title, Title: title})
		for _, cmd := range commands {
			cmd.GroupID = title
			root.AddCommand(cmd)
		}
	}
	volumes := command.Group(volume.Command(c), snapshot.VolumeSnapshot(c), backup.VolumeBackup(c), libvirt.VolumeXML(c),
		command.Alias("restore", "cairn backup restore", backup.Restore(c)))
	snapshots := snapshot.Command(c)
	for _, cmd := range []*cobra.Command{volume.Rollback(c), volume.Clone(c), volume.Diff(c), volume.Export(c)} {
		snapshots.AddCommand(command.Alias(cmd.Name(), "cairn volume "+cmd.Name(), cmd))
	}
	add("Storage", volumes, snapshots, backup.Command(c), backup.Repo(c), protect.Command(c), protect.Standby(c), device.Command(c))
	add("Virtual machines", command.Group(vm.Command(c), libvirt.DomainXML(c)), image.Command(c), command.Group(place.Command(c), bench.Simulate()))
	add("Monitoring", cluster.Status(c), task.Command(c), cluster.DF(c), cluster.Events(c), cluster.Audit(c), cluster.Top(c), cluster.Why(c), notify.Command(c), cluster.Support(c))
	add("Cluster", cluster.Up(c), cluster.Down(c), config.Command(), host.Command(c), host.Guard(), store.Command(c), meta.Command(c),
		command.Group(net.Command(c), chaoscmd.NetLab(c.LocalDir)), net.Route(c), cluster.Upgrade(c))
	add("Users and security", user.Command(c), user.Login(), user.Logout(c), user.API(c), user.Secure(c), tenant.Command(c), key.Command(c))
	add("Integrations", device.CSI(c), libvirt.Command())
	add("Testing", bench.Command(c), chaoscmd.Command(), chaoscmd.Demo())
	add("Other", versionCommand(), manualCommand())
	root.SetHelpCommandGroupID("Other")
	root.SetCompletionCommandGroupID("Other")
}
