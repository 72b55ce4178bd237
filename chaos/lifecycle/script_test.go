package lifecycle

import (
	"errors"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/status"
)

func TestScriptIsReadAsItWasWritten(t *testing.T) {
	const text = "cluster 4 3 2 1G\ncreate v1 128M 3 default\nrekey v1 second ! kill 2 300us repeat\npower-cut\n"
	s, err := ParseScript("# a comment\r\n\n" + text)
	if err != nil || s.String() != text {
		t.Fatalf("got %q, %v", s, err)
	}
}

func TestBadScriptsNameTheLine(t *testing.T) {
	const head = "cluster 3 1 1 1G\n"
	for text, says := range map[string]string{
		"":                                    "the script is empty",
		"create v1 64M 3 default":             `line 1, "create v1 64M 3 default": a script begins with`,
		"cluster 1 3 1 1G":                    "a script begins with",
		head + "explode":                      `line 2, "explode": unknown step`,
		head + "create v1 64M 9 default":      `write it as "create NEW SIZE 1|2|3 KEY"`,
		head + "create --help 64M 1 default":  "write it as",
		head + "rm":                           `write it as "rm VOLUME"`,
		head + "rm v1 ! kill":                 "write an interruption as",
		head + "power-cut ! kill 1 0s repeat": "only a step that is a single command",
	} {
		if _, err := ParseScript(text); !errors.Is(err, status.Invalid) || !strings.Contains(err.Error(), says) {
			t.Errorf("%q: %v", text, err)
		}
	}
}
