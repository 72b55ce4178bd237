package cli

import (
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
)

func TestFlagsWithLeadingZerosAreDecimal(t *testing.T) {
	flags := 0
	command.Walk(RootCommand(), func(cmd *cobra.Command) {
		cmd.Flags().VisitAll(func(f *pflag.Flag) {
			if f.Value.Set("10") != nil || f.Value.String() != "10" || f.Value.Type() == "string" {
				return
			}
			flags++
			for text, want := range map[string]string{"010": "10", "0090": "90", "100": "100"} {
				if err := f.Value.Set(text); err != nil || f.Value.String() != want && f.Value.String() != text {
					t.Errorf("%s --%s %s is %s, %v", cmd.CommandPath(), f.Name, text, f.Value, err)
				}
			}
		})
	})
	if flags < 50 {
		t.Errorf("only %d flags take a number", flags)
	}
}
