package volume_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// A shrink reports the data beyond the new size and discards it only on request. It can be undone
// until it is final; then the space is freed, and the range reads as zeros after growing. A deleted
// volume can be undeleted intact until it expires, and then its space is freed. The totals of df
// add up at every step.
func TestVolumeShrinkAndUndelete(t *testing.T) {
	t.Parallel()
	n := testkit.Up(t, testkit.Dir(t), "--meta-nodes", "1")
	n.OK("volume", "create", "v", "--size", "1G", "--tag", "tier=gold", "--tenant", "acme")
	uri := n.OK("volume", "attach", "v")
	io := func(cmds ...string) string {
		args := []string{"-f", "raw"}
		for _, c := range cmds {
			args = append(args, "-c", c)
		}
		return testkit.Tool(t, "qemu-io", append(args, uri)...)
	}
	reads := func(pattern string, where string) {
		t.Helper()
		if out := io("read -P " + pattern + " " + where); strings.Contains(out, "verification failed") {
			t.Fatalf("%s does not read as %s: %s", where, pattern, out)
		}
	}
	df := func() clusterops.Pool {
		t.Helper()
		p := testkit.Decode[clusterops.Pool](t, n.OK("df", "-o", "json"))
		if p.Capacity != p.Live+p.Reclaimable+p.Free || p.Live != p.OfVolumes+p.OfDeleted+p.OfNobody || len(p.Silent) > 0 {
			t.Fatalf("df does not add up: %+v", p)
		}
		var logical, placed, live uint64
		for _, v := range p.Volumes {
			logical, placed, live = logical+v.Logical, placed+v.Placed, live+v.Live
		}
		if logical != p.Logical || placed != p.Placed || live != p.OfVolumes+p.OfDeleted {
			t.Fatalf("df's volumes do not add up: %+v", p)
		}
		return p
	}
	io("write -P 7 0 4M", "write -P 9 700M 1M", "flush")
	n.InSync("v") // df counts what each store has
	if p := df(); p.OfVolumes != 3*(5<<20) || p.Placed != 3*2*(64<<20) {
		t.Fatalf("5 MiB in two chunks, three copies: %+v", p)
	}
	n.Fails("to 512 MiB: it has 1 MiB of data beyond that, at bytes 734003200-735051776", "volume", "resize", "v", "--size", "512M")
	io("write -P 8 512M 64k") // a refused shrink does not limit writes
	reads("8", "512M 64k")
	n.OK("volume", "resize", "v", "--size", "512M", "--discard-tail")
	n.Fails("undo-shrink v", "volume", "resize", "v", "--size", "2G")
	n.OK("volume", "undo-shrink", "v")
	reads("8", "512M 64k")
	reads("9", "700M 1M")
	n.OK("volume", "resize", "v", "--size", "512M", "--discard-tail")
	n.OK("volume", "undo-shrink", "v", "--forget")
	testkit.Until(t, "the cut chunks' space comes back", func() bool { return df().OfVolumes == 3*(4<<20) })
	n.OK("volume", "resize", "v", "--size", "2G")
	reads("0", "512M 256M")
	io("write -P 5 700M 1M", "flush")
	reads("5", "700M 1M")
	n.OK("volume", "resize", "v", "--size", "1G") // no data is beyond the new size
	if w := testkit.Decode[health.Volume](t, n.OK("volume", "show", "v", "-o", "json")); w.SizeBytes != 1<<30 || w.Shrunk != 2<<30 || w.Tags["tier"] != "gold" {
		t.Fatalf("shown as %+v", w)
	}

	n.Fails("detach it first", "volume", "rm", "v")
	n.InSync("v")
	n.OK("volume", "detach", "v")
	n.OK("volume", "rm", "v")
	n.Fails("no volume", "volume", "attach", "v")
	if p := df(); p.OfDeleted != 3*(5<<20) || p.OfVolumes != 0 {
		t.Fatalf("after the removal: %+v", p)
	}
	if ts := testkit.Decode[[]health.Tenant](t, n.OK("tenant", "ls", "-o", "json")); len(ts) != 1 || ts[0].Deleted != 1<<30 {
		t.Fatalf("tenants %+v", ts)
	}
	n.OK("volume", "undelete", "v", "--name", "w")
	uri = n.OK("volume", "attach", "w")
	reads("7", "0 4M")
	reads("5", "700M 1M")
	n.OK("volume", "detach", "w")
	n.OK("volume", "rm", "w", "--keep", "1s") // purged automatically
	testkit.Until(t, "the removed volume's space comes back", func() bool { p := df(); return p.Live == 0 && len(p.Volumes) == 0 })
	n.Fails("no deleted volume", "volume", "undelete", "w")
}

func TestVolumeRemovedNowCannotBeUndeleted(t *testing.T) {
	t.Parallel()
	n := testkit.Shared(t)
	n.OK("volume", "create", "w", "--size", "64M")
	n.OK("volume", "rm", "w", "--now")
	n.Fails("no deleted volume", "volume", "undelete", "w")
}

// `volume create` with several names creates all volumes or none, also right after the cluster
// starts.
func TestVolumeCreateIsAtomic(t *testing.T) {
	t.Parallel()
	n := testkit.Up(t, testkit.Dir(t), "--store-size", "1G")
	names := func() (out []string) {
		for _, v := range testkit.Decode[[]health.Volume](t, n.OK("volume", "ls", "-o", "json")) {
			out = append(out, v.Name)
		}
		return out
	}
	n.OK("volume", "create", "a", "b", "c", "--size", "64M", "--replicas", "2", "--tag", "of=web")
	n.Refuses("volume b already exists", "volume", "create", "d", "b", "--size", "64M")
	n.Refuses("d is listed twice", "volume", "create", "d", "e", "d", "--size", "64M")
	if got := names(); !slices.Equal(got, []string{"a", "b", "c"}) {
		t.Errorf("there are %v", got)
	}
	for _, name := range names() {
		if v := testkit.Decode[health.Volume](t, n.OK("volume", "show", name, "-o", "json")); v.SizeBytes != 64<<20 || v.Replicas != 2 || v.Tags["of"] != "web" {
			t.Errorf("%+v", v)
		}
	}
}

func TestShrinkIntoAFileSystemNeedsForce(t *testing.T) {
	t.Parallel()
	n := testkit.Shared(t)
	n.OK("volume", "create", "v", "--size", "256M")
	testkit.Tool(t, "qemu-io", "-f", "raw", n.OK("volume", "attach", "v"), // the magic and the size of an ext4 superblock
		"-c", "write -P 0x53 1080 1", "-c", "write -P 0xef 1081 1", "-c", "write -P 4 1030 1")
	n.OK("volume", "resize", "v", "--size", "512M", "--grow-only")
	n.Fails("would shrink it", "volume", "resize", "v", "--size", "256M", "--grow-only")
	n.OK("volume", "resize", "v", "--size", "256M")
	n.Fails("file system extends to 256 MiB", "volume", "resize", "v", "--size", "192M", "--discard-tail")
	n.OK("volume", "resize", "v", "--size", "192M", "--force")
}
