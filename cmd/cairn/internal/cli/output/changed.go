// This file adds the key "changed" to the JSON results of commands that change something.

package output

import (
	"encoding/json"
	"fmt"
)

// outcome is set while such a command runs. Like standard output, it belongs to the process.
var outcome struct {
	changed func() bool
	printed bool
}

// WithChanged calls run, and adds "changed" to the JSON object that it prints, or to each object of
// a list. If run succeeds without a result, that key alone is printed. changed is called as late as possible.
func WithChanged(changed func() bool, run func() error) error {
	outcome.changed, outcome.printed = changed, false
	defer func() { outcome.changed = nil }()
	if err := run(); err != nil || outcome.printed {
		return err
	}
	return printJSON(marshalResult(struct{}{}, ""))
}

// marshalResult returns a result, or an item of one, as indented JSON.
func marshalResult(v any, prefix string) ([]byte, error) {
	if outcome.changed != nil {
		text, err := json.Marshal(v)
		if err != nil {
			return nil, err
		}
		v, outcome.printed = addChanged(text, outcome.changed()), true
	}
	return json.MarshalIndent(v, prefix, "  ")
}

// addChanged keeps the order of the keys in text, which is compact JSON.
func addChanged(text json.RawMessage, changed bool) any {
	var items []json.RawMessage
	if text[0] == '[' && json.Unmarshal(text, &items) == nil {
		list := []any{}
		for _, item := range items {
			list = append(list, addChanged(item, changed))
		}
		return list
	}
	if text[0] != '{' {
		return text
	}
	if text = text[:len(text)-1]; len(text) > 1 {
		text = append(text, ',')
	}
	return json.RawMessage(fmt.Appendf(text, `"changed":%t}`, changed))
}
