package health

import (
	"strings"
	"testing"
)

func TestDivergenceNamesTheMinority(t *testing.T) {
	for name, c := range map[string]struct {
		harm func(m []MetaNode)
		says string // "": no finding
	}{
		"leader":      {func(m []MetaNode) { m[0].Leader, m[0].StateHash = true, "bb" }, "meta-1 has diverged"},
		"busy":        {func(m []MetaNode) { m[1].Applied, m[1].DivergedAt = 8, 5 }, "meta-2 has diverged"},
		"exited":      {func(m []MetaNode) { m[2].State, m[2].DivergedAt = "unreachable", 5 }, "meta-3 has diverged"},
		"stuck":       {func(m []MetaNode) { m[2].StateHash, m[2].Detail = "bb", "disk full" }, "disk full"},
		"no majority": {func(m []MetaNode) { m[0].State, m[2].StateHash = "unreachable", "bb" }, "meta-2 and meta-3"},
		"repaired":    {func(m []MetaNode) { m[1].DivergedAt = 5 }, ""},
		"lagging":     {func(m []MetaNode) { m[1].Applied, m[1].StateHash = 8, "bb" }, ""},
	} {
		w := healthyCluster()
		c.harm(w.Meta)
		got := divergenceHealth(w)
		if len(got) != min(1, len(c.says)) || len(got) == 1 && !strings.Contains(got[0].What+got[0].Means, c.says) {
			t.Errorf("%s: %+v, want %q", name, got, c.says)
		}
	}
}
