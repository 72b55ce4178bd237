package clusterops

import (
	"errors"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/proto/status"
)

func TestUpgradeIsNotFinishedWhileStatesDiffer(t *testing.T) {
	for hashes, want := range map[string]error{"aaa": nil, "aab": status.Conflict, "abc": status.Conflict} {
		u := &upgrader{cluster: &health.Cluster{}}
		for _, hash := range hashes {
			u.cluster.Meta = append(u.cluster.Meta, health.MetaNode{Addr: "10.0.0.1:7100", Applied: 9, StateHash: string(hash)})
		}
		if err, forced := u.checkMayFinish("", false), u.checkMayFinish("", true); !errors.Is(err, want) || !errors.Is(forced, want) {
			t.Errorf("with the hashes %s: %v", hashes, err)
		}
	}
}

func TestUpgradeIsNotFinishedWithoutSafeDefaults(t *testing.T) {
	missing := (&health.Cluster{Open: true}).MissingDefaults(0)
	for _, c := range []struct {
		declined []string
		says     string
	}{
		{nil, "`cairn secure --require`"},
		{[]string{"authentication"}, "at once; run `cairn volume retention --minimum 1d`"},
		{[]string{"undelete-period"}, "--decline authentication,undelete-period;"},
	} {
		if err := checkDeclined(missing, c.declined); !errors.Is(err, status.Conflict) || !strings.Contains(err.Error(), c.says) {
			t.Errorf("%+v: %v", c, err)
		}
	}
	if err := checkDeclined(missing, []string{"undelete-period", "authentication"}); err != nil {
		t.Error(err)
	}
	if err := (FinishUpgrade{Decline: []string{"all"}}).Validate(); !errors.Is(err, status.Invalid) {
		t.Errorf("an unknown name: %v", err)
	}
}
