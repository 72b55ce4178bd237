package volumeops

import (
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/status"
)

func TestFullPoolNamesTheQuotaOfATenant(t *testing.T) {
	for tenant, want := range map[string]bool{"": false, "acme": true} {
		err := FullPool("v", tenant, status.New(status.NoSpace, "ENOSPC"))
		if status.Of(err) != status.NoSpace || strings.Contains(err.Error(), "quota of tenant "+tenant) != want {
			t.Errorf("tenant %q: %v", tenant, err)
		}
	}
}
