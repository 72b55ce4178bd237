package cluster

import (
	"reflect"
	"testing"

	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/chunk/disk"
)

// A wrong rule would let a run pass without its fault.
func TestSickDiskFaultsBecomeDiskRules(t *testing.T) {
	for line, rule := range map[string]string{
		"hang host 1s":                   "any hangs",
		"hang host 1s sync":              "sync hangs",
		"slow-read host 1s":              "read slow 100ms",
		"slow-read host 1s 2s":           "read slow 2s",
		"slow-sync host 1s 250ms":        "sync slow 250ms",
		"flip host 1s 2%":                "write 2% flips 35000",
		"misread host 1s 2%":             "read 2% flips 35000",
		"unreadable host 1s":             "read fails EIO",
		"unreadable host 1s 0..64M":      "read at 0..64M fails EIO",
		"unreadable host 1s 1.5MiB..1GB": "read at 1536K..1G fails EIO",
	} {
		s, err := fault.Parse("at 1s " + line)
		if err != nil {
			t.Fatal(err)
		}
		text := diskRuleOf(fault.Action{Do: s.Rules[0].Do, How: s.Rules[0].How})
		got, err := disk.ParseRules(text)
		if want, wantErr := disk.ParseRules(rule); err != nil || wantErr != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s became %q, want %q: %v, %v", line, text, rule, err, wantErr)
		}
	}
}
