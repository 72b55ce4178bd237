package output

import (
	"encoding/json"
	"errors"
	"io"
	"os"
	"strings"
	"testing"
)

const controls = "a\x1b]52;c;eA==\a\u009b2J\u009d0;t\u009c\r\x7f\u202eü"

func TestNoControlReachesStandardOutput(t *testing.T) {
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	stdout := os.Stdout
	os.Stdout = w
	table, asJSON := &Flag{}, &Flag{"json"}
	list := asJSON.List()
	list.Add(controls)
	Printf("%s\n", controls+"\x9b")
	err = errors.Join(list.End(nil), asJSON.Show(controls, nil, nil), JSONLine(controls), table.Result(nil, controls), Table(nil, [][]string{{controls, "\x9b"}}), w.Close())
	os.Stdout = stdout
	out, rerr := io.ReadAll(r)
	if err := errors.Join(err, rerr, r.Close()); err != nil {
		t.Fatal(err)
	}
	if text := string(out); strings.ContainsAny(text, "\x1b\a\u009b\u009d\u009c\r\x7f\u202e") || strings.Contains(text, "\x9b") || strings.Count(text, "ü") != 6 {
		t.Errorf("%q", text)
	}
}

func TestEscapeKeepsTheValueOfJSON(t *testing.T) {
	text, err := json.Marshal(controls)
	var got string
	if err = errors.Join(err, json.Unmarshal([]byte(Escape(string(text))), &got)); err != nil || got != controls {
		t.Errorf("%q, %v", got, err)
	}
}
