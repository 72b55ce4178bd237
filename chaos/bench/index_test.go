package bench

import (
	"regexp"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

func TestIndexTableStatesTheCachedShare(t *testing.T) {
	table := func(sizeBytes uint64) string {
		side := func(k int, rate float64) *indexSide {
			return &indexSide{sizeBytes: sizeBytes, cacheBytes: comparedCaches(sizeBytes)[k],
				samples: map[string][]indexSample{"overwrites": {{IOPerS: rate, ServerCPUUs: 1, IOs: 8, log: 1.5, index: 0.25}}}}
		}
		return (&indexResult{Sizes: []indexSize{compareIndexes(side(0, 300), side(1, 400))}}).table()
	}
	want := regexp.MustCompile(`(?s)11 % cached.*overwrites: IOPS +300 +400 +0.75.*overwrites: write amplification +1.750`)
	if large := table(2 << 30); !want.MatchString(large) || strings.Contains(large, "More than a ninth") {
		t.Error(large)
	}
	if small := table(409 << 17); !strings.Contains(small, "54 % cached") || !strings.Contains(small, "More than a ninth") {
		t.Error(small)
	}
}

func TestLongIndex(t *testing.T) {
	needTestbed(t)
	var r indexResult
	finishShortRun(t, &r, testenv.Binary(t), "bench", "index", "--size=640M")
	large := map[string]indexEntry{}
	for _, f := range r.Sizes[1].Figures {
		large[f.Name] = f
	}
	if f := large["cold random reads: index misses per I/O"]; f.Part < 0.5 || f.All > 0.01 {
		t.Errorf("only the store with the small cache should miss: %+v", f)
	}
	if f := large["data ÷ capacity"]; f.Part < 0.65 || f.Part > 0.7 {
		t.Errorf("the store should be 70 %% full: %+v", f)
	}
	for _, name := range []string{"overwrites: write amplification", "kill -9: ms until the first read", "index memory: peak KiB"} {
		if f := large[name]; f.Part <= 0 || f.All <= 0 {
			t.Errorf("%s: %+v", name, f)
		}
	}
}
