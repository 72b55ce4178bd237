package admin

import (
	"errors"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/health"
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
