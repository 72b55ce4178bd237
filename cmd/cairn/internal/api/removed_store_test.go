package api

import (
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/history"
)

func TestWorkOfARemovedStoreIsNotShownAsRunning(t *testing.T) {
	const kept, gone = "aaaaaaaa01", "bbbbbbbb01"
	hosts := []health.Host{{Stores: []health.Store{{ID: kept}}}}
	for r, want := range map[history.Rebuild]int{
		{Store: kept, State: "running"}:             1,
		{Store: gone, State: "done"}:                1,
		{Store: gone, State: "running"}:             0,
		{Store: gone, State: "running", Lost: true}: 0,
	} {
		if got := health.WithoutRemovedStores([]health.Work{{What: describeRebuild(r), State: r.State}}, hosts); len(got) != want {
			t.Errorf("%+v is shown as %v", r, got)
		}
	}
}
