package health

import (
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/status"
)

func TestOlderClusterIsNotAdvisedToRestoreItsMetadata(t *testing.T) {
	f := NoMetadata(status.Errorf(status.Unsupported, "upgrade it to 1.2.0"))
	if f.Next != "upgrade it to 1.2.0" || strings.Contains(f.What, "unreachable") {
		t.Errorf("%+v", f)
	}
}
