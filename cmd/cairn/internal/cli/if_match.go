// This file gives --if-match to the commands that change one object.

package cli

import (
	"context"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/proto/status"
)

// conditional lists, for each kind of object with an "etag", the commands whose first argument names one.
var conditional = map[string]string{
	"volume": "volume attach,volume detach,volume flatten,volume recover,volume rekey,volume rename,volume resize,volume rm,volume set," +
		"volume undo-shrink",
	"snapshot": "snapshot hold,snapshot release,snapshot rm,volume rollback,volume clone",
	"image":    "image rm,image share,image unshare",
	"VM": "vm cdrom eject,vm cdrom insert,vm disk add,vm disk rm,vm disk set,vm migrate,vm nic add,vm nic rm,vm nic set,vm pause,vm reboot," +
		"vm reset,vm resume,vm rm,vm set,vm start,vm stop",
	"VM snapshot":         "vm rollback,vm snapshot rm",
	"network":             "vm network rm,vm network set",
	"policy":              "protect pause,protect resume,protect rm,protect set",
	"repository":          "repo rm,repo set",
	"standby":             "standby rm",
	"tenant":              "tenant rm,tenant set",
	"host":                "host ban,host drain,host lost,host maintenance,host resume,host rm",
	"store":               "store grow,store replace,store resume,store retire,store rm",
	"account":             "user rm,user set",
	"notification target": "notify rm,notify set",
}

func addConditions(c *command.Cluster, root *cobra.Command) {
	kinds := map[string]string{}
	for kind, names := range conditional {
		for name := range strings.SplitSeq(names, ",") {
			kinds["cairn "+name] = kind
		}
	}
	command.Walk(root, func(cmd *cobra.Command) {
		if kind := kinds[command.Canonical(cmd)]; kind != "" && cmd.RunE != nil {
			addCondition(c, cmd, kind)
		}
		if tag, run := cmd.Flags().Lookup("if-match"), cmd.RunE; tag != nil { // also that of a request with admin.Seen
			cmd.RunE = func(cmd *cobra.Command, args []string) error {
				if tag.Changed && tag.Value.String() == "" {
					return command.Usagef("--if-match is empty: give the object's etag")
				}
				return run(cmd, args)
			}
		}
	})
}

func addCondition(c *command.Cluster, cmd *cobra.Command, kind string) {
	tag, run := cmd.Flags().String("if-match", "", `do nothing unless the `+kind+` still has this "etag", as shown by -o json`), cmd.RunE
	command.Local(cmd, "it is the header If-Match", "if-match")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		how, _ := command.RepeatsOf(cmd)
		switch takesList := how.Removes && !how.Part; {
		case !cmd.Flags().Changed("if-match"):
			return run(cmd, args)
		case len(args) == 0 || takesList && len(args) > 1:
			return command.Usagef("--if-match needs exactly one %s", kind)
		}
		return c.With(cmd.Context(), command.Long, func(ctx context.Context, s *admin.Session) error {
			ctx, unlock, err := s.LockIfMatches(ctx, admin.Object{Kind: kind, Name: args[0]}, []string{strings.Trim(*tag, `"`)}, false)
			if err != nil {
				return err
			}
			if unlock == nil {
				return status.Errorf(status.Conflict, "%s %s has changed or does not exist, so nothing was done: look at it again, and give its present etag", kind, args[0])
			}
			defer unlock()
			cmd.SetContext(ctx)
			return run(cmd, args)
		})
	}
}
