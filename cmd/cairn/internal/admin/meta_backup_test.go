package admin

import (
	"strings"
	"testing"
)

func TestMetaBackupExplainsThatItNeedsAFile(t *testing.T) {
	const to = "s3://bucket/cairn.meta"
	if err := (MetaNodeService{}).Backup(t.Context(), to, to, nil); err == nil || !strings.Contains(err.Error(), "cairn protect") {
		t.Error(err)
	}
}
