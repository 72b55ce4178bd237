package nbd

import (
	"strings"
	"testing"
)

func TestDeprecatedParseName(t *testing.T) {
	for text, want := range map[string]Name{"v": {Volume: "v"}, "v@s": {"v", "s"}, "": {}, "@s": {}, "v@": {}, "v@s@t": {}, strings.Repeat("v", MaxName+1): {}} {
		if got, err := ParseName(text); got != want || (err != nil) != (want == Name{}) || err == nil && got.String() != text {
			t.Fatalf("%.20q: got %v, %v", text, got, err)
		}
	}
}
