package cli

import (
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
)

func TestFlagsWithLeadingZerosAreDecimal(t *testing.T) {
	flags := 0
	command.Walk(RootCommand(), func(cmd *cobra.Command) {
		cmd.Flags().VisitAll(func(f *pflag.Flag) {
			if !strings.Contains(f.Value.Type(), "int") || strings.HasSuffix(f.Value.Type(), "Slice") {
				return
			}
			flags++
			for text, want := range map[string]string{"010": "10", "0090": "90", "100": "100"} {
				if err := f.Value.Set(text); err != nil || f.Value.String() != want {
					t.Errorf("%s --%s %s is %s, %v", cmd.CommandPath(), f.Name, text, f.Value, err)
				}
			}
		})
	})
	if flags < 50 {
		t.Errorf("only %d flags take a number", flags)
	}
}
