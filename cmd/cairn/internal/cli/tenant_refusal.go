// This file refuses tenant users the commands that concern the cluster's machines.

package cli

import (
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/proto/status"
)

// notForTenants lists those commands, by group. The cluster enforces the rights itself, but it does
// so partly by hiding things, and a command would conclude that they are missing or unreachable.
var notForTenants = map[string][]string{
	"host":    {"add", "ban", "drain", "maintenance", "resume", "rm", "token", "witnesses"},
	"key":     {"adopt", "ls"},
	"meta":    {"add", "backup", "ls", "remove", "token"},
	"net":     {"show"},
	"route":   {"add", "ls", "rm", "watch"},
	"secure":  {""},
	"store":   {"add", "format", "grow", "ls", "replace", "resume", "retire", "rm", "scrub", "show", "verify"},
	"upgrade": {"", "finish", "rollback"},
}

// refuseTenants makes the commands in notForTenants fail at once for a tenant's login.
func refuseTenants(c *command.Cluster, root *cobra.Command) {
	command.Walk(root, func(cmd *cobra.Command) {
		group, verb, _ := strings.Cut(strings.TrimPrefix(command.Canonical(cmd), "cairn "), " ")
		run := cmd.RunE
		if run == nil || !slices.Contains(notForTenants[group], verb) {
			return
		}
		cmd.RunE = func(cmd *cobra.Command, args []string) error {
			if group == "store" && (verb == "verify" || verb == "grow") && isFile(args[0]) { // needs no cluster
				return run(cmd, args)
			}
			probe := *c // SavedLogin may select a cluster
			if l, err := probe.SavedLogin(); err == nil && l.Tenant() != "" {
				return status.Errorf(status.Permission, "tenant users cannot run `%s`, which concerns the cluster's machines: ask a cluster administrator", cmd.CommandPath())
			}
			return run(cmd, args)
		}
	})
}

func isFile(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}
