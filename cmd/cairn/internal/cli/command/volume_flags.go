// This file has the flags that several commands share.

package command

import (
	"time"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
	"github.com/cairnstore/cairn/nbd/kernel"
)

// DeviceFlags registers the flags of every command that attaches a block device.
func DeviceFlags(cmd *cobra.Command, kc *kernel.Config) {
	f := cmd.Flags()
	f.IntVar(&kc.Connections, "connections", 4, "number of NBD connections of the block device")
	units.SpanVar(f, &kc.Timeout, "timeout", 12*time.Second, "time after which the block device retries a request on another connection")
	units.SpanVar(f, &kc.DeadTimeout, "dead-timeout", 10*time.Minute, "time for which the block device waits for an unreachable server before I/O fails")
}

// FlagGiven reports whether a flag was given with a non-empty value.
func FlagGiven(cmd *cobra.Command, flag string) bool {
	f := cmd.Flags().Lookup(flag)
	return f.Changed && f.Value.String() != ""
}
