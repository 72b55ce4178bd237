// This file reads YAML from tenants, in time and memory that are proportional to its size.

package seed

import (
	"bytes"
	"fmt"
	"io"
	"strings"
	"unicode/utf8"

	"go.yaml.in/yaml/v3"

	"github.com/cairnstore/cairn/internal/lazy"
)

// Limits of a YAML document. All but the first apply with its aliases expanded.
const (
	indicatorsMax  = 50_000
	depthMax       = 100
	mappingKeysMax = 1000 // the library compares each pair of keys
	nodesMax       = 4 * indicatorsMax
	textMax        = metaDataMax // bytes in keys and values
)

// indicators are the characters without which there is no further node or comment. Their number bounds the
// library's tree, which takes up to 200 times the size of the text.
const indicators = "-:,?[{#"

func countIndicators(text []byte) (n int) {
	for i := range len(indicators) {
		n += bytes.Count(text, []byte(indicators[i:i+1]))
	}
	return n
}

// rationed is a reader that fails after indicatorsMax indicators. The parser still finds the mistakes before them.
type rationed struct {
	text       io.Reader
	indicators int
}

// Read implements io.Reader.
func (r *rationed) Read(b []byte) (int, error) {
	n, err := r.text.Read(b)
	if r.indicators += countIndicators(b[:n]); r.indicators > indicatorsMax {
		return 0, io.ErrShortBuffer
	}
	return n, err
}

// hasTagDirective reports a definition of a prefix, which the library would copy for each use.
func hasTagDirective(text []byte) bool {
	return bytes.Contains(text, []byte("%TAG")) && tagDirective().Match(text)
}

var tagDirective = lazy.Regexp(`(^|[\n\r\x{85}\x{2028}\x{2029}\x{feff}])%TAG[ \t]+!`)

// decodeYAML is like yaml.Unmarshal, within the limits. Like cloud-init, it accepts only one document in
// UTF-8, without custom tags. Its errors are short.
func decodeYAML(text []byte, into any) error {
	switch {
	case !utf8.Valid(text):
		return fmt.Errorf("it is not UTF-8: save it in that encoding")
	case hasTagDirective(text):
		return unchecked("it has a %%TAG directive")
	}
	var first, second yaml.Node
	input := &rationed{text: bytes.NewReader(text)}
	documents := yaml.NewDecoder(input)
	err := documents.Decode(&first)
	if err == nil {
		err = documents.Decode(&second)
	}
	switch {
	case input.indicators > indicatorsMax:
		return unchecked("it has more than %d of the characters %s", indicatorsMax, indicators)
	case err == nil:
		return fmt.Errorf("line %d begins a second document: remove the ---", second.Line)
	case err != io.EOF:
		return invalidYAML(text, err)
	}
	if err := new(expansion).check(&first, 0); err != nil {
		return err
	}
	if err := first.Decode(into); err != nil {
		return invalidYAML(text, err)
	}
	return nil
}

func unchecked(format string, args ...any) error {
	return fmt.Errorf("cairn cannot check it, because "+format, args...)
}

func invalidYAML(text []byte, err error) error {
	advice := ""
	if bytes.Contains(text, []byte("\t")) {
		advice = "; indent with spaces, not tabs"
	}
	why := fmt.Sprintf("%.200s", strings.TrimPrefix(err.Error(), "yaml: "))
	return fmt.Errorf("it is not valid YAML: %s%s", strings.Join(strings.Fields(strings.ReplaceAll(why, "`", "'")), " "), advice)
}

// expansion is the size of a document so far, with its aliases expanded.
type expansion struct{ nodes, bytes int }

func (e *expansion) check(n *yaml.Node, depth int) error {
	if n.Kind == yaml.AliasNode {
		n = n.Alias
	}
	e.nodes, e.bytes = e.nodes+1, e.bytes+len(n.Value)
	switch {
	case depth > depthMax:
		return unchecked("line %d is nested more than %d levels deep", n.Line, depthMax)
	case e.nodes > nodesMax || e.bytes > textMax:
		return unchecked("its aliases expand to more than %d values or %d MiB", nodesMax, textMax>>20)
	case n.Style&yaml.TaggedStyle != 0 && !strings.HasPrefix(n.Tag, "!!"):
		return fmt.Errorf("line %d has the unknown tag %.40q: put a value that begins with ! in quotes", n.Line, n.Tag)
	case n.Kind == yaml.MappingNode:
		if err := checkKeys(n); err != nil {
			return err
		}
	}
	for _, child := range n.Content {
		if err := e.check(child, depth+1); err != nil {
			return err
		}
	}
	return nil
}

// checkKeys stops at the first repeated key. The library would make a message for each pair.
func checkKeys(mapping *yaml.Node) error {
	lines := map[string]int{}
	for i := 0; i < len(mapping.Content); i += 2 {
		key := mapping.Content[i]
		if line, repeated := lines[key.Value]; repeated {
			return fmt.Errorf("it is not valid YAML: line %d: the key %.40q is already defined at line %d", key.Line, key.Value, line)
		}
		if lines[key.Value] = key.Line; len(lines) > mappingKeysMax {
			return unchecked("the mapping at line %d has more than %d keys", mapping.Line, mappingKeysMax)
		}
	}
	return nil
}
