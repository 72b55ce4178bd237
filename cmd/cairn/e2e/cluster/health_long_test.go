package cluster_test

import (
	"fmt"
	"maps"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// awaitHealth waits until `volume ls`, `volume show`, `top` and `status` all report the given
// health for each volume.
func awaitHealth(n *testkit.Cluster, want map[string]string) {
	t := n.T
	t.Helper()
	of := func(vs []health.Volume) map[string]string {
		out := map[string]string{}
		for _, v := range vs {
			if out[v.Name] = v.Health; (v.HealthReason == "") != (v.Health == "healthy") {
				t.Errorf("volume %s is %s because of %q", v.Name, v.Health, v.HealthReason)
			}
		}
		return out
	}
	testkit.Until(t, fmt.Sprint(want), func() bool {
		var shown []health.Volume
		if !maps.Equal(of(testkit.Decode[[]health.Volume](t, n.OK("volume", "ls", "-o", "json"))), want) {
			return false
		}
		for name := range want {
			shown = append(shown, testkit.Decode[health.Volume](t, n.OK("volume", "show", name, "-o", "json")))
		}
		top := testkit.Decode[[]testkit.TopLine](t, n.OK("top", "--every", "100ms", "-o", "json"))
		return maps.Equal(of(shown), want) && maps.Equal(of(testkit.Decode[health.Cluster](t, n.OK("status", "-o", "json")).Volumes), want) &&
			len(top) == 2 && top[0].Health == want[top[0].Volume] && top[1].Health == want[top[1].Volume]
	})
}

// When a host fails, the volume that it served is unavailable and all others are degraded,
// including detached volumes and clones. The same outage during maintenance raises no alarm.
func TestLongEveryViewShowsTheSameHealth(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	n := testkit.Up(t, testkit.Dir(t), "--processes", "--store-size", "1G")
	n.OK("volume", "create", "served", "orphaned", "detached", "--size", "64M")
	n.WriteTo("served", 1)
	n.WriteTo("detached", 2)
	n.OK("volume", "snapshot", "detached", "--name", "s")
	n.OK("volume", "clone", "detached@s", "clone")
	n.OK("volume", "detach", "detached")
	n.OK("volume", "attach", "orphaned", "--host", "host-3")
	awaitHealth(n, map[string]string{"served": "healthy", "orphaned": "healthy", "detached": "healthy", "clone": "healthy"})
	free := testkit.Decode[clusterops.Room](t, n.OK("df", "--quick", "-o", "json")).Free

	n.Signal(syscall.SIGSTOP, "host-3")
	defer n.Signal(syscall.SIGCONT, "host-3", "meta-3")
	awaitHealth(n, map[string]string{"served": "degraded", "orphaned": "unavailable", "detached": "degraded", "clone": "degraded"})
	if out := n.OK("volume", "ls", "orphaned"); !strings.HasSuffix(strings.TrimSpace(out), "unavailable") {
		t.Errorf("volume ls:\n%s", out)
	}
	if left := testkit.Decode[clusterops.Room](t, n.OK("df", "--quick", "-o", "json")).Free; left > free*3/4 {
		t.Errorf("%d bytes were free on three hosts, and %d are on two", free, left)
	}
	n.AwaitStatus(2, "!! 1 volume unavailable: attached on host-3, which is down")

	n.Signal(syscall.SIGCONT, "host-3")
	n.OK("volume", "detach", "orphaned")
	n.OK("host", "maintenance", "host-3", "--for", "1h", "--force")
	n.Signal(syscall.SIGSTOP, "host-3", "meta-3")
	n.AwaitStatus(0, "meta-3 is unreachable", "its machine is in maintenance", "host-3 is down, in maintenance")
}
