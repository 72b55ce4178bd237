package ids

import (
	"regexp"
	"strings"
)

// This file quotes words for the shell commands that messages suggest.

// plainWord matches the words that a shell needs no quotes for.
var plainWord = regexp.MustCompile(`^[A-Za-z0-9_./:@%+=,][A-Za-z0-9_./:@%+=,-]*$`)

var inSingleQuotes = strings.NewReplacer("'", `'\''`, "`", `'"$(printf '\140')"'`)

// ShellWord quotes a name, if necessary, for a command that a user will paste into a shell. The result
// has no backquote, which would end the command in a message and let the name begin another.
func ShellWord(name string) string {
	if plainWord.MatchString(name) {
		return name
	}
	return "'" + inSingleQuotes.Replace(name) + "'"
}
