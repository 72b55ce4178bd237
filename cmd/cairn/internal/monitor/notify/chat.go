// This file fits a message into a chat.

package notify

import (
	"fmt"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/cmd/cairn/internal/units"
)

const (
	maxChat      = 2000 // bytes; Discord, which is the strictest, accepts as many characters
	maxChatExtra = 100  // for the code block and the count of what is left out
)

// Chat returns Brief as a code block, in which chat services find no mentions, links or markup.
func (m Message) Chat() string { return "```\n" + m.Brief() + "```" }

var inert = strings.NewReplacer("`", "'", "<", "‹", ">", "›")

// Brief returns as much of the body as chat services accept: first the headings, and then whole lines of
// detail, because half a remedy may be another command. It ends with a count of what it leaves out.
func (m Message) Brief() string {
	room := maxChat - maxChatExtra
	if all := inert.Replace(m.Body()); len(all) <= room {
		return all
	}
	footer, shown := inert.Replace(m.footer()), []string{}
	room -= len(footer)
	for _, c := range m.Changes {
		heading := Line(inert.Replace(c.heading()), maxSummary) + "\n"
		if len(heading) > room {
			break
		}
		shown, room = append(shown, heading), room-len(heading)
	}
	omitted := 0
	for i, c := range m.Changes[:len(shown)] {
		for _, line := range c.details() {
			if line = inert.Replace(line) + "\n"; len(line) > room || omitted > 0 {
				omitted++
			} else {
				shown[i], room = shown[i]+line, room-len(line)
			}
		}
	}
	var counts []string
	if n := len(m.Changes) - len(shown); n > 0 {
		counts = append(counts, units.Count(n, "more change"))
	}
	if omitted > 0 {
		counts = append(counts, units.Count(omitted, "line")+" of detail")
	}
	if len(counts) > 0 {
		footer += fmt.Sprintf("Left out: %s.\n", strings.Join(counts, " and "))
	}
	return strings.Join(slices.Concat(shown, []string{"\n", footer}), "")
}
