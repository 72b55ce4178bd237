package volume_test

import (
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/local"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/pb"
)

// A snapshot whose command has died, before or after the cut, blocks neither a shrink nor a flatten.
func TestUnfinishedSnapshotBlocksNothing(t *testing.T) {
	t.Parallel()
	n := testkit.Up(t, testkit.Dir(t), "--hosts", "1", "--meta-nodes", "1", "--store-size", "1G")
	l, err := local.Open(n.Dir)
	if err != nil {
		t.Fatal(err)
	}
	meta := metaclient.New(metaclient.Config{Addrs: l.MetaAddrs(), Who: "test"})
	defer func() { _ = meta.Close() }()
	n.OK("volume", "create", "big", "--size", "128M")
	n.OK("volume", "create", "base", "--size", "64M")
	n.OK("snapshot", "create", "base@s")
	n.OK("volume", "clone", "base@s", "clone")
	for name, cut := range map[string]bool{"big": true, "clone": false} {
		n.OK("volume", "attach", name)
		_, err := metaclient.OnHost(t.Context(), meta, "host-1", pb.HostControlClient.PrepareCut, &pb.CutRequest{Volume: name})
		if err == nil && cut {
			_, err = metaclient.OnHost(t.Context(), meta, "host-1", pb.HostControlClient.HoldCut, &pb.CutRequest{Volume: name})
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	n.OK("volume", "resize", "big", "--size", "64M")
	n.OK("volume", "flatten", "clone")
	for _, name := range []string{"big", "clone"} {
		v, err := meta.Volume(t.Context(), name)
		if err != nil || v.SizeBytes != 64<<20 || v.Origin != nil {
			t.Errorf("%v, %v", v, err)
		}
		for _, l := range v.GetLayers() {
			if l.State == pb.LayerState_LAYER_STATE_SNAPSHOT {
				t.Errorf("volume %s has gained a snapshot: %v", name, l)
			}
		}
	}
}
