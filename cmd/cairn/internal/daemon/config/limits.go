// This file bounds a TOML document before it is parsed. The parser has no limits: it recurses for each
// level, and keeps the full name of each setting, so that its work is the product of their number and length.

package config

import (
	"fmt"
	"strings"

	"github.com/cairnstore/cairn/internal/lazy"
	"github.com/cairnstore/cairn/internal/text"
)

// Limits of a configuration file.
const (
	maxFileBytes = 1 << 20
	maxLevels    = 8   // parts of a setting's full name, and arrays around its value; the deepest setting has 5
	maxNameBytes = 256 // of a full name
)

// readTOML returns the text of a file that is within the limits.
func readTOML(path string) (string, error) {
	b, err := text.ReadFileUpTo(path, maxFileBytes)
	if err != nil {
		return "", err
	}
	return string(b), checkShape(string(b))
}

// opaque matches a comment or a string, in which punctuation means nothing.
var opaque = lazy.Regexp(`^(?:#.*|(?s:"""(?:\\.|[^\\])*?"{3,}|'{3}.*?'{3,})|"(?:\\.|[^"\\\n])*"|'[^'\n]*')`)

// place is a position in the tree of a document.
type place struct {
	levels, nameBytes int
	inValue           bool // as opposed to a key or a table's header
}

// checkShape refuses a document that is too deep, or has too long a name. It leaves syntax errors to the parser.
func checkShape(doc string) error {
	var at, table place // table is where the lines below the last header begin
	var open []place    // where the elements of each unclosed array or inline table begin
	for i := 0; i < len(doc); i++ {
		switch c := doc[i]; {
		case c == '#' || c == '"' || c == '\'':
			n := max(1, len(opaque().FindString(doc[i:])))
			if c != '#' && n == 1 {
				return nil // the parser stops at this unterminated string
			} else if c != '#' && !at.inValue {
				at.nameBytes += n
			}
			i += n - 1
		case c == '\n' && len(open) == 0:
			at = table
		case c == '[' && !at.inValue:
			at = place{}
		case c == ']' && !at.inValue:
			table = place{levels: at.levels + 1, nameBytes: at.nameBytes}
		case c == '[':
			at.levels++
			open = append(open, at)
		case c == '{' && !at.inValue:
			return nil // the parser stops here too
		case c == '{':
			at.inValue = false
			open = append(open, at)
		case c == ',' && len(open) > 0:
			at = open[len(open)-1]
		case (c == ']' || c == '}') && len(open) > 0:
			open, at.inValue = open[:len(open)-1], true
		case at.inValue:
		case c == '.' || c == '=':
			at.levels, at.inValue = at.levels+1, c == '='
		case c > ' ':
			at.nameBytes++
		}
		if at.levels > maxLevels || at.nameBytes > maxNameBytes {
			return fmt.Errorf("line %d: a setting may be nested %d levels deep, and its name may have %d bytes: check that it is the right file",
				1+strings.Count(doc[:i], "\n"), maxLevels, maxNameBytes)
		}
	}
	return nil
}
