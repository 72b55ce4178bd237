// This file declares what a second run of each changing command does.

package cli

import (
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
)

var (
	acts    = command.Repeats{}
	creates = command.Repeats{Creates: true}
)

func removes(kind string) command.Repeats { return command.Repeats{Removes: true, Kind: kind} }

func sets(kind string, unless ...string) command.Repeats {
	return command.Repeats{Kind: kind, Unless: unless}
}

// repeats has every command that changes something, by its primary name. If you are unsure whether a kind
// shows everything that a command changes, use acts: a wrong "changed": false is the worse error.
var repeats = map[string]command.Repeats{
	"volume create": creates, "volume clone": creates, "volume import": creates,
	"volume rm": removes("volume"), "volume purge": removes("deleted volume"),
	"volume set":    {Kind: "volume", Tells: true},
	"volume resize": sets("volume", "drop-snapshots"), "volume retention": sets("retention"),
	"volume attach":  sets("attachment", "armed", "device", "host-device", "takeover", "force"),
	"volume detach":  sets("attachment", "host", "force"),
	"volume flatten": acts, "volume recover": acts, "volume rekey": acts, "volume rename": acts, "volume rollback": acts,
	"volume trust": acts, "volume undelete": acts, "volume undo-shrink": acts,

	"snapshot create": creates, "snapshot rm": removes("snapshot"), "snapshot hold": sets("snapshot"), "snapshot release": sets("snapshot"),

	"image import": creates, "image rm": removes("image"), "image share": sets("image"), "image unshare": sets("image"),

	"backup create": acts, "backup rm": removes(""), "backup restore": {Creates: true, Unless: []string{"into"}},
	"repo add": creates, "repo rm": removes("repository"), "repo set": sets("repository", "credentials", "url", "key"),
	"repo encrypt": acts, "repo passphrase": acts, "repo sweep": acts, "repo upgrade": acts,

	"protect set": {Creates: true, Kind: "policy"}, "protect pause": sets("policy"), "protect resume": sets("policy"), "protect rm": removes("policy"),
	"protect run": acts, "protect drill": acts, "standby promote": acts, "standby demote": acts, "standby rm": removes("standby"),

	"vm create": creates, "vm clone": creates, "vm rm": removes("VM"), "vm restore": {Creates: true, Unless: []string{"into"}},
	"vm set": sets("guest"), "vm start": sets("guest"), "vm stop": sets("guest"), "vm pause": sets("guest"), "vm resume": sets("guest"),
	"vm migrate": acts, "vm reboot": acts, "vm reset": acts, "vm rollback": acts, "vm undelete": acts,
	"vm snapshot create": creates, "vm snapshot rm": removes("VM snapshot"),
	"vm backup create": acts, "vm backup rm": removes(""),
	"vm cdrom insert": acts, "vm cdrom eject": sets("guest"),
	"vm disk add": {Creates: true, Kind: "guest"}, "vm disk set": sets("guest"), "vm disk rm": {Removes: true, Kind: "disk", Part: true},
	"vm nic add": creates, "vm nic set": sets("guest"), "vm nic rm": {Removes: true, Kind: "NIC", Part: true},
	"vm network set": {Creates: true, Kind: "network"}, "vm network rm": removes("network"),
	"place policy": sets("placement"), "place rebalance": acts,

	"host join": creates, "host rm": removes("host"), "host resume": sets("host"),
	"host ban": acts, "host drain": acts, "host lost": acts, "host maintenance": acts, "host set-address": acts, "host token": acts,
	"host witnesses": {Only: "lost"},
	"store add":      creates, "store rm": removes("store"), "store resume": sets("store"), "store retire": sets("store"),
	"store format": acts, "store grow": acts, "store replace": acts, "store scrub": acts,
	"meta add": {Creates: true, Unless: []string{"replace"}}, "meta remove": removes("metadata node"),
	"meta join": acts, "meta restore": acts, "meta token": acts,
	"route add": creates, "route rm": removes(""),
	"config new": creates, "config key": creates, "device attach": acts, "device detach": acts, "down": acts,
	"upgrade": acts, "upgrade finish": acts, "upgrade rollback": acts, "task cancel": acts, "task resume": acts,

	"notify add": creates, "notify set": sets("notification target"), "notify rm": removes("notification target"), "notify test": acts,

	"tenant set": {Creates: true, Kind: "tenant"}, "tenant rm": removes("tenant"),
	"user add": creates, "api token": creates, "user set": sets("user"), "user rm": removes("user"), "user revoke": removes("credential"),
	"key adopt": acts, "login": acts, "logout": acts, "secure": acts,
}

// addRepeats applies the declarations to the commands and their aliases.
func addRepeats(c *command.Cluster, root *cobra.Command) {
	command.Walk(root, func(cmd *cobra.Command) {
		if how, changes := repeats[repeatName(cmd)]; changes && cmd.RunE != nil {
			c.Repeatable(cmd, how)
		}
	})
}

// repeatName treats a group that takes arguments, as in `volume snapshot NAME`, like its subcommand create.
func repeatName(cmd *cobra.Command) string {
	for _, sub := range cmd.Commands() {
		if sub.Name() == "create" && cmd.Flags().Lookup("output") != nil {
			cmd = sub
		}
	}
	return strings.TrimPrefix(command.Canonical(cmd), "cairn ")
}
