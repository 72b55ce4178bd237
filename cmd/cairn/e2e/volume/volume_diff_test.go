package volume_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// `volume diff` lists exactly the ranges written between two snapshots, whether or not the volume
// is attached. `volume map` shows where each chunk is stored.
func TestVolumeDiffAndMap(t *testing.T) {
	t.Parallel()
	n := testkit.Shared(t)
	n.OK("volume", "create", "v", "--size", "256M")
	io := func(cmd string) {
		t.Helper()
		testkit.Tool(t, "qemu-io", "-f", "raw", n.OK("volume", "attach", "v"), "-c", cmd, "-c", "flush")
	}
	diff := func(want []rangeView, args ...string) {
		t.Helper()
		v := testkit.Decode[diffView](t, n.OK(append([]string{"volume", "diff", "-o", "json"}, args...)...))
		if !slices.Equal(v.Ranges, want) {
			t.Fatalf("diff %v: %+v, want %+v", args, v.Ranges, want)
		}
	}
	io("write -P 1 1M 2M")
	io("write -P 1 200M 4k")
	n.OK("volume", "snapshot", "v", "--name", "a")
	io("write -P 2 2M 8k")
	io("write -z -u 1M 64k")
	io("write -P 3 130M 4k")
	n.OK("volume", "snapshot", "v", "--name", "b")
	io("write -P 4 8M 4k")
	const m = 1 << 20
	all := []rangeView{{m, 2 * m, false}, {200 * m, 4096, false}}
	ab := []rangeView{{m, 64 << 10, true}, {2 * m, 8192, false}, {130 * m, 4096, false}}
	back := []rangeView{{m, 64 << 10, false}, {2 * m, 8192, false}, {130 * m, 4096, false}} // the same ranges; only a read reveals the zeros
	now := []rangeView{{8 * m, 4096, false}}
	for _, attached := range []bool{true, false} {
		diff(all, "v@a")
		diff(ab, "v@a", "v@b")
		diff(back, "v@b", "v@a")
		diff(now, "v@b", "v")
		if attached {
			n.OK("volume", "detach", "v")
		}
	}
	if v := testkit.Decode[health.Volume](t, n.OK("volume", "show", "v", "-o", "json")); v.Holder != "" {
		t.Fatalf("a diff has left the volume attached on %s", v.Holder)
	}
	n.OK("volume", "snapshot", "rm", "v@a", "--wait") // after the merge, b also contains the writes of a
	diff([]rangeView{{m, 64 << 10, true}, {m + 64<<10, 2*m - 64<<10, false}, {130 * m, 4096, false}, {200 * m, 4096, false}}, "v@b")
	n.OK("volume", "clone", "v@b", "c")
	diff([]rangeView{{0, 64 * m, false}, {128 * m, 128 * m, false}}, "c") // data of a parent is listed in whole chunks

	n.InSync("v")
	chunks := testkit.Decode[[]volumeops.Chunk](t, n.OK("volume", "map", "v", "-o", "json"))
	var offs []uint64
	for _, c := range chunks {
		offs = append(offs, c.Offset)
		hosts := map[string]bool{}
		for _, cp := range c.Copies {
			hosts[cp.Host] = cp.InSync
		}
		if len(hosts) != 3 || !hosts["host-1"] || !hosts["host-2"] || !hosts["host-3"] || c.State != "live" || c.Length != 64*m {
			t.Fatalf("chunk %+v", c)
		}
	}
	if !slices.Equal(offs, []uint64{0, 128 * m, 192 * m}) {
		t.Fatalf("chunks at %v", offs)
	}
	n.Fails("no snapshot \"nope\"", "volume", "diff", "v@nope", "v")
	n.Fails("no volume", "volume", "map", "nope")
	for _, c := range []struct{ args, say string }{{"volume diff v@b c", "different volumes"}, {"volume diff v v@b", "is not a valid snapshot name"}, {"volume diff", "takes VOLUME@SNAPSHOT"}} {
		if r := n.Cairn(strings.Fields(c.args)...); r.Status != testkit.ExitUsage || !strings.Contains(r.Err, c.say) {
			t.Errorf("cairn %s: status %d, %q", c.args, r.Status, r.Err)
		}
	}
	if r := testkit.Run(t, testkit.Binary(t), "__complete", "--dir", n.Dir, "volume", "clone", ""); !strings.Contains(r.Out, "v@b") {
		t.Errorf("completion of snapshots: %q, %q", r.Out, r.Err)
	}
}
