package libvirt

import (
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

func TestParsingIsProportionalToTheDefinition(t *testing.T) {
	for unit, valid := range map[string]bool{"<disk><target dev='vda'/></disk>": true, "<nested>": false} {
		testenv.Proportional(t, 8<<10, MaxDefinition, 100, func(size int) func() {
			definition := "<domain><devices>" + strings.Repeat(unit, size/len(unit)) + "</devices></domain>"
			return func() {
				if _, err := readMachine(definition); (err == nil) != valid {
					t.Errorf("%s: %v", unit, err)
				}
			}
		})
	}
}
