// This file implements the flag that slows down a backup or a restore.

package command

import (
	"errors"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/cairnstore/cairn/chunk/copier"
	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
)

// BwlimitFlag adds --bwlimit.
func BwlimitFlag(cmd *cobra.Command, to *uint64) {
	units.RateVar(cmd.Flags(), to, "bwlimit", "", "copy at most this many bytes of volume data per second, such as 50M (default: no limit)")
	f := cmd.Flags().Lookup("bwlimit")
	f.Value = bwlimit{f.Value, to}
}

// bwlimit refuses rates at which a task would seem to make no progress.
type bwlimit struct {
	pflag.Value
	rate *uint64
}

func (b bwlimit) Set(text string) error {
	err := b.Value.Set(text)
	if err == nil && *b.rate != 0 && *b.rate < copier.Piece {
		return errors.New("data is copied in pieces of 1 MiB: give at least 1M, or 0 for no limit")
	}
	return err
}
