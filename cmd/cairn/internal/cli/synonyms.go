// This file makes commands easy to guess: synonyms, suggestions and confirmation messages.

package cli

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
)

// synonyms maps a verb to other words that are accepted for it.
var synonyms = map[string][]string{
	"ls":     {"list"},
	"rm":     {"remove", "delete"},
	"remove": {"rm", "delete"},
	"show":   {"info"},
	"status": {"health"},
}

// suggestions maps a command to words from other systems. Such a word is not accepted, but the
// error suggests the command.
var suggestions = map[string][]string{
	"cairn df":             {"pool", "pools", "space", "usage", "capacity"},
	"cairn store":          {"disk", "disks", "osd"},
	"cairn events":         {"log", "logs", "history"},
	"cairn volume stats":   {"iostat", "perf"},
	"cairn vm migrate":     {"move"},
	"cairn host drain":     {"retire", "evacuate", "cordon"},
	"cairn host resume":    {"undrain", "uncordon", "activate"},
	"cairn store drain":    {"evacuate"},
	"cairn volume attach":  {"map", "mount", "open"},
	"cairn volume detach":  {"unmap", "unmount", "umount", "close"},
	"cairn volume recover": {"repair", "rescue"},
}

// addConfirmations makes commands print their message of success to standard error.
func addConfirmations(c *cobra.Command) {
	if text, run := propertiesOf(c).done, c.RunE; text != "" {
		c.RunE = func(cmd *cobra.Command, args []string) error {
			err := run(cmd, args)
			detached, _ := cmd.Flags().GetBool("detach") // false for a command without the flag
			if err == nil && !detached && !command.RepeatOf(cmd.Context()).Unchanged {
				command.Say(text, args[0])
			}
			return err
		}
	}
	for _, s := range c.Commands() {
		addConfirmations(s)
	}
}

// addSynonyms adds synonyms and suggestions to all commands below c. A synonym is skipped if a
// sibling command already has that name.
func addSynonyms(c *cobra.Command) {
	plain := c.RunE == nil // otherwise c takes arguments, and the synonym could be a volume's name
	taken := func(name string) bool {
		return slices.ContainsFunc(c.Commands(), func(s *cobra.Command) bool { return s.Name() == name || s.HasAlias(name) })
	}
	for _, s := range c.Commands() {
		for _, name := range synonyms[s.Name()] {
			if plain && !taken(name) {
				s.Aliases = append(s.Aliases, name)
			}
		}
		s.SuggestFor = append(s.SuggestFor, suggestions[s.CommandPath()]...)
		addSynonyms(s)
	}
}

// unknownCommand returns the error for a subcommand that c does not have, with suggestions.
func unknownCommand(c *cobra.Command, name string) error {
	c.SuggestionsMinimumDistance = min(len(name)/3, 2) // edit distance
	var like []string
	for _, s := range c.SuggestionsFor(name) {
		like = append(like, fmt.Sprintf("`%s %s`", c.CommandPath(), s))
	}
	if len(like) == 0 && c.HasParent() {
		return command.Usagef("%s has no command %q: see `%s --help`", c.CommandPath(), name, c.CommandPath())
	}
	if len(like) == 0 { // the word may suggest a command elsewhere in the tree
		for path, words := range suggestions {
			if slices.Contains(words, name) {
				like = append(like, "`"+path+"`")
			}
		}
		slices.Sort(like)
	}
	if len(like) == 0 {
		return command.Usagef("%s has no command %q: see `%s --help`", c.CommandPath(), name, c.CommandPath())
	}
	return command.Usagef("%s has no command %q: did you mean %s?", c.CommandPath(), name, strings.Join(like, " or "))
}
