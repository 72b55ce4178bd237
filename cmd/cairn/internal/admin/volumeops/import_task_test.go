package volumeops

import (
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/admintest"
	"github.com/cairnstore/cairn/proto/status"
)

func TestStepsRunHereWithoutCapableHosts(t *testing.T) {
	m := admintest.NewTaskMeta(t)
	s := m.Session(nil)
	spec := admin.TaskSpec{Kind: "import", Arguments: importArgs{Name: "v", URL: "disk.raw"}}
	if err := admin.Tasks(s).Run(t.Context(), spec, nil); status.Of(err) != status.Invalid || !strings.Contains(err.Error(), "is not an HTTP or HTTPS URL") {
		t.Errorf("the steps of an import of a file: %v", err)
	}
	s.TaskOptions.Detach = true
	if err := admin.Tasks(s).Run(t.Context(), spec, nil); status.Of(err) != status.Invalid || !strings.Contains(err.Error(), "--detach is not possible") {
		t.Errorf("with --detach: %v", err)
	}
}
