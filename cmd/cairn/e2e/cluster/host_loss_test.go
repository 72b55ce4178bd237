package cluster_test

import (
	"fmt"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// A host in a cluster of three racks fails permanently. The event log reports it, and after
// replace_after its replicas are rebuilt on the spare host without data loss.
func TestHostLossRebuildsReplicas(t *testing.T) {
	t.Parallel()
	m := testkit.NewMachines(t)
	m.StartAll("meta", 3)
	m.StartAll("host", 4, `replace_after = "2s"`)
	m.OK("volume", "create", "v", "--size", "512M")
	uri := m.OK("volume", "attach", "v", "--host", "host-1")
	testkit.Tool(t, "qemu-io", "-f", "raw", "-c", "write -P 7 0 1M", "-c", "write -P 8 64M 1M", "-c", "write -P 9 128M 1M", "-c", "flush", uri)
	show := func() health.Volume {
		return testkit.Decode[health.Volume](t, m.OK("volume", "show", "v", "-o", "json"))
	}
	lost := ""
	for _, x := range show().Members {
		if x.Host != "host-1" {
			lost = x.Host
		}
	}
	m.OK("volume", "create", "racks", "--size", "512M", "--domain", "rack")
	racks := m.OK("volume", "attach", "racks", "--host", "host-2")
	for i := range 8 {
		testkit.Tool(t, "qemu-io", "-f", "raw", "-c", fmt.Sprintf("write -P %d %dM 4k", i+1, 64*i), racks)
	}
	oneEach := func() {
		t.Helper()
		chunks := testkit.Decode[[]volumeops.Chunk](t, m.OK("volume", "map", "racks", "-o", "json"))
		if len(chunks) != 8 {
			t.Fatalf("%d chunks of 8", len(chunks))
		}
		for _, c := range chunks {
			in := map[string]string{}
			for _, x := range c.Copies {
				n := 0
				if _, err := fmt.Sscanf(x.Host, "host-%d", &n); err != nil {
					t.Fatal(err)
				}
				if other, ok := in[testkit.RackOf(n)]; ok && x.Replaces == "" {
					t.Errorf("chunk %d has copies on %s and %s, in one rack", c.Chunk, other, x.Host)
				}
				in[testkit.RackOf(n)] = x.Host
			}
			if len(in) != 3 {
				t.Errorf("chunk %d is in %d racks: %v", c.Chunk, len(in), in)
			}
		}
	}
	oneEach()
	m.Stop(lost, syscall.SIGKILL)
	testkit.Until(t, "the copies of "+lost+" are made elsewhere", func() bool {
		v := show()
		return len(v.Members) == 3 && !slices.ContainsFunc(v.Members, func(x health.Member) bool { return x.Host == lost || !x.InSync })
	})
	oneEach()
	testkit.Until(t, "it is told", func() bool { return strings.Contains(m.OK("events"), "host "+lost+" does not answer") })
	testkit.Tool(t, "qemu-io", "-f", "raw", "-c", "read -P 7 0 1M", "-c", "read -P 8 64M 1M", "-c", "read -P 9 128M 1M", uri)
	m.Start(lost)
	testkit.Until(t, "its return is told", func() bool { return strings.Contains(m.OK("events"), "host "+lost+" answers again") })
}
