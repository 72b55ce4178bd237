// This file makes the numbers of flags decimal, even with leading zeros.

package cli

import (
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/cairnstore/cairn/internal/lazy"
)

var (
	integerType  = lazy.Regexp(`^u?int\d*$`)
	leadingZeros = lazy.Regexp(`^([-+]?)0[0_]*(\d)`)
)

// decimal is an integer flag. Package pflag would read 0500 as an octal number.
type decimal struct{ pflag.Value }

func (d decimal) Set(text string) error {
	return d.Value.Set(leadingZeros().ReplaceAllString(text, "$1$2"))
}

func readDecimal(cmd *cobra.Command) {
	for _, flags := range []*pflag.FlagSet{cmd.Flags(), cmd.PersistentFlags()} {
		flags.VisitAll(func(f *pflag.Flag) {
			if integerType().MatchString(f.Value.Type()) {
				f.Value = decimal{f.Value}
			}
		})
	}
}
