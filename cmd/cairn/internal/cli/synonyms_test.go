package cli

import (
	"strings"
	"testing"
)

// Synonyms are accepted, and an unknown command gets a suggestion.
func TestCommandSynonymsAndSuggestions(t *testing.T) {
	t.Setenv("CAIRN_META", "127.0.0.1:1")
	for guess, is := range map[string]string{
		"volume delete": "cairn volume rm", "volume remove": "cairn volume rm", "volume info": "cairn volume show", "volume list": "cairn volume ls",
		"meta rm": "cairn meta remove", "host remove": "cairn host rm", "tenant list": "cairn tenant ls", "vm delete": "cairn vm rm", "health": "cairn status", "version": "cairn version",
	} {
		cmd, rest, err := RootCommand().Find(strings.Fields(guess))
		if err != nil || len(rest) > 0 || cmd.CommandPath() != is {
			t.Errorf("cairn %s is %s %q, %v; not %s", guess, cmd.CommandPath(), rest, err, is)
		}
	}
	for typed, says := range map[string]string{
		"volme": "did you mean `cairn volume`?", "pool ls": "did you mean `cairn df`?",
		"volume atach": "did you mean `cairn volume attach`?", "host retire": "did you mean `cairn host drain`?", "store evacuate": "did you mean `cairn store drain`?",
		"fly": "cairn has no command \"fly\": see `cairn --help`", "volume fly": "see `cairn volume --help`",
	} {
		root := RootCommand()
		root.SetArgs(strings.Fields(typed))
		err := root.Execute()
		if err == nil || !strings.Contains(err.Error(), says) || Report(err) != exitUsage {
			t.Errorf("cairn %s: %v, not %s", typed, err, says)
		}
	}
	for name, row := range commands { // the message needs a first argument
		if cmd, _, err := RootCommand().Find(strings.Fields(name)); err != nil || cmd.CommandPath() != "cairn "+name || row.done != "" && cmd.Args(cmd, nil) == nil {
			t.Errorf("%s is no command with an argument: %v", name, err)
		}
	}
	// A command that takes a volume's name has no synonyms below it, because they would hide volumes.
	for _, path := range []string{"volume backup delete", "volume snapshot info"} {
		if cmd, rest, _ := RootCommand().Find(strings.Fields(path)); len(rest) != 1 {
			t.Errorf("cairn %s is %s", path, cmd.CommandPath())
		}
	}
}
