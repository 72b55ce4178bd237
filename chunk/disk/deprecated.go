package disk

import (
	"fmt"
	"math"
	"strconv"
	"strings"
)

// Corker is a disk whose small writes can run on the goroutine that submits them.
//
// Deprecated: No disk of this package needs corking. Submit without it.
type Corker interface {
	// Cork announces that Uncork follows without any waiting.
	Cork()
	// Uncork performs a small write that is due. If that is slow, it starts relief on a new
	// goroutine and returns true.
	Uncork(relief func()) (relieved bool)
}

// String returns the rule in the form that ParseRules reads.
//
// Deprecated: Keep the text from which the rule was parsed.
func (r Rule) String() string {
	var b strings.Builder
	b.WriteString("any")
	if !r.Any {
		b.Reset()
		b.WriteString(r.Kind.String())
	}
	switch {
	case r.First == r.Last:
		fmt.Fprintf(&b, " #%d", r.First)
	case r.Last != math.MaxUint64:
		fmt.Fprintf(&b, " #%d..%d", r.First, r.Last)
	case r.First > 1:
		fmt.Fprintf(&b, " #%d..", r.First)
	}
	if r.Every > 0 {
		fmt.Fprintf(&b, " every %d", r.Every)
	}
	if r.Percent > 0 {
		fmt.Fprintf(&b, " %s%%", strconv.FormatFloat(r.Percent, 'g', -1, 64))
	}
	if r.To > 0 {
		fmt.Fprintf(&b, " at %d..%d", r.From, r.To)
	}
	b.WriteString(" " + r.Effect.String())
	switch r.Effect {
	case Fails:
		for name, e := range errnos {
			if e == r.Errno {
				b.WriteString(" " + name)
			}
		}
	case Misdirected, Flips, Torn:
		fmt.Fprintf(&b, " %d", r.N)
	case Slow:
		b.WriteString(" " + r.Delay.String())
	}
	return b.String()
}
