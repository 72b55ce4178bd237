package admin

import (
	"slices"
	"testing"

	"github.com/cairnstore/cairn/netplane/agent"
)

// A link without carrier is reported once, as a cut. A missing link is no cut, and must be reported too.
func TestDiagnoseReportsMissingLink(t *testing.T) {
	w := &Network{Hosts: []agent.HostReport{{Host: "h", Network: &agent.Report{
		Links:    []agent.Link{{Name: "b", To: "spine", Up: true}},
		Problems: []string{"link x does not exist", "link b is without carrier; 2 routes have next hops that depend on it"},
	}}}}
	want := []string{"network of host h: link x does not exist", "link b of host h to spine is without carrier; its traffic uses other paths"}
	if w.Diagnose(); !slices.Equal(w.Problems, want) {
		t.Errorf("problems %q, want %q", w.Problems, want)
	}
}
