// This file has flags, defaults and small helpers that commands of several packages use.

package command

import (
	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/proto/status"
)

// Keep is the default retention period, during which a deletion or a shrink can be undone.
const Keep = volumeops.DefaultKeep

// Usagef returns an error for an invalid command line, which gives exit status 2.
func Usagef(format string, args ...any) error {
	return status.Errorf(status.Invalid, format, args...)
}

// Group adds subcommands to cmd and returns cmd.
func Group(cmd *cobra.Command, below ...*cobra.Command) *cobra.Command {
	cmd.AddCommand(below...)
	return cmd
}

// Must panics on an error that only a bug in this program can cause, such as an unknown flag name.
func Must(err error) {
	if err != nil {
		panic(err)
	}
}
