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

// A branch is a command directly below the root, with all that is below it.
type branch struct {
	name  string
	build func(*command.Cluster) *cobra.Command
}

// plain adapts the constructor of a command that needs no cluster.
func plain(build func() *cobra.Command) func(*command.Cluster) *cobra.Command {
	return func(*command.Cluster) *cobra.Command { return build() }
}

// groups has all branches, under the titles that --help shows.
var groups = []struct {
	title    string
	branches []branch
}{
	{"Storage", []branch{{"volume", volumeBranch}, {"snapshot", snapshotBranch}, {"backup", backup.Command}, {"repo", backup.Repo},
		{"protect", protect.Command}, {"standby", protect.Standby}, {"device", device.Command}}},
	{"Virtual machines", []branch{{"vm", vmBranch}, {"image", image.Command}, {"place", placeBranch}}},
	{"Monitoring", []branch{{"status", cluster.Status}, {"task", task.Command}, {"df", cluster.DF}, {"events", cluster.Events}, {"audit", cluster.Audit},
		{"top", cluster.Top}, {"why", cluster.Why}, {"notify", notify.Command}, {"support", cluster.Support}}},
	{"Cluster", []branch{{"up", cluster.Up}, {"down", cluster.Down}, {"config", plain(config.Command)}, {"host", host.Command}, {"guard", plain(host.Guard)},
		{"store", store.Command}, {"meta", meta.Command}, {"net", netBranch}, {"route", net.Route}, {"upgrade", cluster.Upgrade}}},
	{"Users and security", []branch{{"user", user.Command}, {"login", plain(user.Login)}, {"logout", user.Logout}, {"api", user.API}, {"secure", user.Secure},
		{"tenant", tenant.Command}, {"key", key.Command}}},
	{"Integrations", []branch{{"csi", device.CSI}, {"libvirt", plain(libvirt.Command)}}},
	{"Testing", []branch{{"bench", bench.Command}, {"chaos", plain(chaoscmd.Command)}, {"demo", plain(chaoscmd.Demo)}}},
	{"Other", []branch{{"version", plain(versionCommand)}, {manualName, plain(manualCommand)}}},
}

func volumeBranch(c *command.Cluster) *cobra.Command {
	return command.Group(volume.Command(c), snapshot.VolumeSnapshot(c), backup.VolumeBackup(c), libvirt.VolumeXML(c),
		command.Alias("restore", "cairn backup restore", backup.Restore(c)))
}

func snapshotBranch(c *command.Cluster) *cobra.Command {
	snapshots := snapshot.Command(c)
	for _, cmd := range []*cobra.Command{volume.Rollback(c), volume.Clone(c), volume.Diff(c), volume.Export(c)} {
		snapshots.AddCommand(command.Alias(cmd.Name(), "cairn volume "+cmd.Name(), cmd))
	}
	return snapshots
}

func vmBranch(c *command.Cluster) *cobra.Command {
	return command.Group(vm.Command(c), libvirt.DomainXML(c))
}

func placeBranch(c *command.Cluster) *cobra.Command {
	return command.Group(place.Command(c), bench.Simulate())
}

func netBranch(c *command.Cluster) *cobra.Command {
	return command.Group(net.Command(c), chaoscmd.NetLab(c.LocalDir))
}

// addCommands adds the branch with a name to root, or all of them if the name is "".
func addCommands(c *command.Cluster, root *cobra.Command, only string) {
	for _, g := range groups {
		root.AddGroup(&cobra.Group{ID: g.title, Title: g.title})
		for _, b := range g.branches {
			if only == "" || only == b.name {
				cmd := b.build(c)
				cmd.GroupID = g.title
				root.AddCommand(cmd)
			}
		}
	}
	root.SetHelpCommandGroupID("Other")
	root.SetCompletionCommandGroupID("Other")
}

// branchOf returns the name of the only branch that a command line needs, or "" if it may need all.
func branchOf(args []string) string {
	root := &cobra.Command{}
	for _, g := range groups {
		for _, b := range g.branches {
			root.AddCommand(&cobra.Command{Use: b.name})
		}
	}
	if cmd, _, err := root.Find(args); err == nil && cmd.Name() != manualName {
		return cmd.Name()
	}
	return ""
}
