package cli

import (
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/manual"
)

func TestBranchAloneIsAsInTheWholeTree(t *testing.T) {
	for _, whole := range RootCommand().Commands() {
		root := RootFor([]string{"--dir", "vm", whole.Name(), "--help"})
		if n := len(root.Commands()); n != 1 && whole.Name() != manualName {
			t.Errorf("%s builds %d branches", whole.Name(), n)
		}
		command.Walk(whole, func(want *cobra.Command) {
			got, _, err := root.Find(strings.Fields(want.CommandPath())[1:])
			if err != nil || manual.Help(got, aliasOf(got), defaultHelpWidth) != manual.Help(want, aliasOf(want), defaultHelpWidth) {
				t.Errorf("%s is different alone: %v", want.CommandPath(), err)
			}
		})
	}
}

func TestWholeTreeIsBuiltWhereItIsNeeded(t *testing.T) {
	want := len(RootCommand().Commands())
	for _, line := range []string{"", "--help", "help vm", "volumes ls", "__complete vm", "completion bash", "manual dir"} {
		if n := len(RootFor(strings.Fields(line)).Commands()); n != want {
			t.Errorf("cairn %s has %d of %d branches", line, n, want)
		}
	}
}
