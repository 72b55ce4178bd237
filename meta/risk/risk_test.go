package risk

import (
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
)

// scene has one store for each letter. Store A is a second one of host a.
type scene struct {
	stores, layouts                          string
	down, out, leaving, away, full, stopping string
	uncounted                                bool
}

func (s scene) assess() Risk {
	var hosts []*pb.HostState
	v, layouts := &pb.Volume{}, &pb.Layouts{}
	for name := range strings.SplitSeq(s.stores, "") {
		h := &pb.Host{Name: name}
		if name == "A" {
			h = hosts[0].Host
		}
		if strings.Contains(s.away, name) {
			h.AwayUntilUnixNs = 1
		}
		hosts = append(hosts, &pb.HostState{Host: h, Stores: []*pb.StoreState{{Store: &pb.Store{Id: []byte(name)}, Up: !strings.Contains(s.down, name)}}})
		if strings.Contains(s.layouts, name) {
			v.Members = append(v.Members, &pb.Member{Store: []byte(name), InSync: !strings.Contains(s.out, name), Leaving: strings.Contains(s.leaving, name)})
		}
	}
	for layout := range strings.FieldsSeq(s.layouts) {
		set := &pb.Layouts_Set{}
		for _, id := range []byte(layout) {
			set.Stores = append(set.Stores, []byte{id})
		}
		v.Replicas, layouts.Sets = uint32(len(layout)), append(layouts.Sets, set)
	}
	c := New(hosts)
	for _, x := range c.Stores {
		x.Full, x.Stopping = strings.Contains(s.full, x.ID), strings.Contains(s.stopping, x.ID)
	}
	if s.uncounted {
		layouts = nil
	}
	return c.Assess(v, layouts, nil)
}

func TestEffectOfStoppingStores(t *testing.T) {
	for _, c := range []struct {
		scene
		left int
		want Effect
	}{
		{scene{layouts: "abc"}, 2, LosesReplicas},
		{scene{layouts: "ab"}, 1, LosesReplicas},
		{scene{layouts: "a"}, 0, ReadsStop},
		{scene{layouts: "ab", out: "b"}, 0, ReadsStop},
		{scene{layouts: "abc", down: "c"}, 1, WritesStop},
		{scene{layouts: "abc", out: "c"}, 1, WritesStop},
		{scene{layouts: "abc", down: "ac"}, 1, Unaffected},
		{scene{layouts: "abc def", down: "ef"}, 1, LosesReplicas},
		{scene{layouts: "abc def", down: "f", uncounted: true}, 1, WritesStop},
		{scene{layouts: "ab Ab", uncounted: true}, 1, LosesReplicas},
		{scene{layouts: "bcd"}, 3, Unaffected},
	} {
		c.stores, c.stopping = "abcdefA", "aA"
		if r := c.assess(); r.Left != c.left || r.Effect != c.want {
			t.Errorf("%+v: %+v", c, r)
		}
	}
}

func TestRepairVerdict(t *testing.T) {
	for _, c := range []struct {
		scene
		want     pb.VolumeHealth_Repair
		rebuilds bool
	}{
		{scene{stores: "abc"}, pb.VolumeHealth_NOT_NEEDED, false},
		{scene{stores: "abc", out: "c"}, pb.VolumeHealth_RESYNC, false},
		{scene{stores: "abc", down: "c"}, pb.VolumeHealth_NO_DOMAIN, false},
		{scene{stores: "abcA", down: "c"}, pb.VolumeHealth_NO_DOMAIN, false},
		{scene{stores: "abcd", down: "c", away: "d"}, pb.VolumeHealth_NO_DOMAIN, false},
		{scene{stores: "abcd", down: "c"}, pb.VolumeHealth_SCHEDULED, false},
		{scene{stores: "abcd", down: "c", away: "c"}, pb.VolumeHealth_AFTER_MAINTENANCE, false},
		{scene{stores: "abcd", down: "c", leaving: "c"}, pb.VolumeHealth_REBUILD, true},
		{scene{stores: "abcd", down: "c", leaving: "c", full: "d"}, pb.VolumeHealth_NO_ROOM, false},
		{scene{stores: "abcd", down: "bc", leaving: "bc"}, pb.VolumeHealth_NO_DOMAIN, true},
		{scene{stores: "abcd", down: "bc", leaving: "c"}, pb.VolumeHealth_NO_DOMAIN, true},
		{scene{stores: "abcdA", down: "ab", leaving: "ab"}, pb.VolumeHealth_REBUILD, true},
		{scene{stores: "abcd", down: "ab", leaving: "ab", out: "c"}, pb.VolumeHealth_NO_SOURCE, false},
	} {
		c.layouts = "abc"
		if r := c.assess(); r.Repair != c.want || r.Rebuilds != c.rebuilds {
			t.Errorf("%+v: %+v", c, r)
		}
	}
}

func TestCloneOnlyReadsItsParent(t *testing.T) {
	for parent, want := range map[Risk]Risk{
		{Left: 1, Needed: 2, Effect: WritesStop}: {Left: 1, Effect: LosesReplicas},
		{Needed: 2, Effect: ReadsStop}:           {Effect: ReadsStop},
	} {
		if got := (Risk{Left: 3}).WithParent(parent); got != want {
			t.Errorf("with parent %+v: %+v", parent, got)
		}
	}
}
