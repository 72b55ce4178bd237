package disk

import "testing"

func TestDeprecatedRuleString(t *testing.T) {
	for _, text := range []string{"write #7 fails EIO", "sync #2..4 lost", "read #3.. at 512..1024 flips 13", "any 1.5% slow 20ms", "write every 3 torn 100"} {
		if rules, err := ParseRules(text); err != nil || rules[0].String() != text {
			t.Fatalf("%q became %v, %v", text, rules, err)
		}
	}
}
