// This file writes and reads the file meta-data.

package seed

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"unicode/utf8"

	"go.yaml.in/yaml/v3"
)

// metaData is the content of the file meta-data.
type metaData struct {
	Instance string   `yaml:"instance-id"`
	Hostname string   `yaml:"local-hostname"`
	Keys     []string `yaml:"public-keys"`
	Removed  []string `yaml:"cairn-removed-keys"` // in base64; the guest may not have booted since their removal

	repaired bool // cloud-init cannot parse the file from which it was read
}

// encode quotes every value, because cloud-init's YAML 1.1 takes more plain words for numbers and booleans than the library.
func (m metaData) encode() []byte {
	quoted := func(text string) *yaml.Node {
		return &yaml.Node{Kind: yaml.ScalarNode, Style: yaml.DoubleQuotedStyle, Value: text}
	}
	top := &yaml.Node{Kind: yaml.MappingNode}
	add := func(name string, value *yaml.Node) {
		top.Content = append(top.Content, &yaml.Node{Kind: yaml.ScalarNode, Value: name}, value)
	}
	addList := func(name string, items []string) {
		list := &yaml.Node{Kind: yaml.SequenceNode}
		for _, item := range items {
			list.Content = append(list.Content, quoted(item))
		}
		if len(items) > 0 {
			add(name, list)
		}
	}
	add("instance-id", quoted(m.Instance))
	add("local-hostname", quoted(m.Hostname))
	addList("public-keys", m.Keys)
	addList("cairn-removed-keys", m.Removed)
	var b bytes.Buffer
	e := yaml.NewEncoder(&b)
	e.SetIndent(2)
	if err := cmp.Or(e.Encode(top), e.Close()); err != nil {
		panic(err) // cannot happen: strings are always encodable
	}
	return b.Bytes()
}

// forbidden reports the characters that YAML allows only as escapes.
func forbidden(r rune) bool { return 0x7f <= r && r <= 0x9f || r == 0xfffe || r == 0xffff }

// escapeForbidden repairs the quoted strings of release 1.2.0, which left those characters as they are. It gives up
// after as many as one key can have.
func escapeForbidden(file []byte) []byte {
	var done []byte
	for range keyBytesMax {
		at := bytes.IndexFunc(file, forbidden)
		if at < 0 {
			break
		}
		r, size := utf8.DecodeRune(file[at:])
		done, file = fmt.Appendf(done, `%s\u%04x`, file[:at], r), file[at+size:]
	}
	return append(done, file...)
}

// readMetaData returns ErrForeign for a file that encode cannot have written. The guest can write anything to its seed.
func readMetaData(file []byte) (m metaData, _ error) {
	if len(file) > metaDataMax {
		return m, ErrForeign
	}
	escaped := escapeForbidden(file)
	if decodeYAML(escaped, &m) != nil || len(m.Instance) > keyBytesMax || m.Hostname != "" && !validHostname(m.Hostname) || max(len(m.Keys), len(m.Removed)) > keysMax ||
		slices.ContainsFunc(slices.Concat(m.Keys, m.Removed), func(key string) bool { return len(key) > keyBytesMax }) {
		return m, ErrForeign
	}
	m.repaired = len(escaped) != len(file)
	return m, nil
}
