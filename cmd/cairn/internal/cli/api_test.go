package cli

import (
	"errors"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/api"
)

// parseCommand returns an error unless a command exists, accepts its flags and arguments, and needs no more.
func parseCommand(line string) error {
	cmd, args, err := RootCommand().Find(strings.Fields(line))
	if err != nil {
		return err
	}
	if cmd.RunE == nil {
		return errors.New("it has only subcommands")
	}
	if err := cmd.ParseFlags(args); err != nil {
		return err
	}
	return errors.Join(cmd.ValidateArgs(cmd.Flags().Args()), cmd.ValidateRequiredFlags())
}

// Every equivalent command that the web console can show is valid, with the fewest and with all its flags.
func TestAPIEquivalentCommandsExist(t *testing.T) {
	for operation, lines := range api.SampleCommands() {
		for _, line := range lines {
			if err := parseCommand(strings.TrimPrefix(line, "cairn ")); err != nil {
				t.Errorf("%s is said to be `%s`: %v", operation, line, err)
			}
		}
	}
}
