package cluster_test

import (
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

func TestMaintenanceNeedsASpareHost(t *testing.T) {
	t.Parallel()
	m := testkit.NewMachines(t)
	m.StartAll("meta", 3)
	m.StartAll("host", 3)
	m.OK("volume", "create", "v", "--size", "64M", "--replicas", "3")
	testkit.Tool(t, "qemu-io", "-f", "raw", "-c", "write 0 64k", "-c", "flush", m.OK("volume", "attach", "v", "--host", "host-1"))
	m.OK("snapshot", "create", "v@s")
	m.OK("volume", "clone", "v@s", "clone")
	begin := func(host string, more ...string) []string {
		return append([]string{"host", "maintenance", host, "--for", "1h"}, more...)
	}
	var won []string
	testkit.Until(t, "one of two concurrent calls succeeds", func() bool {
		var calls sync.WaitGroup
		won = []string{"host-2", "host-3"}
		for i, host := range won {
			calls.Go(func() {
				if m.Cairn(begin(host)...).Status != 0 {
					won[i] = ""
				}
			})
		}
		calls.Wait()
		won = slices.DeleteFunc(won, func(host string) bool { return host == "" })
		return len(won) > 0
	})
	if len(won) > 1 {
		t.Fatal("two of three hosts were cleared for a shutdown")
	}
	host, node := won[0], strings.Replace(won[0], "host", "meta", 1)
	m.Stop(host, syscall.SIGKILL)
	m.Stop(node, syscall.SIGKILL)
	want := []health.Without{{Volume: "v", Left: 1, Served: true, Stops: "writes", QuorumLost: true}, {Volume: "clone", Left: 1, QuorumLost: true}}
	testkit.Until(t, "--if-lost reports the writes, the quorum and the clone", func() bool {
		return slices.Equal(testkit.Decode[[]health.Without](t, m.OK("host", "show", "host-1", "--if-lost", "-o", "json")), want)
	})
	m.Fails("cannot spare host host-1", begin("host-1", "--wait", "1s")...)
	for _, flag := range []string{"--dry-run", "--force"} {
		if r := m.Cairn(begin("host-1", flag)...); r.Status != 0 || !strings.Contains(r.Err, "warning: without host host-1") || strings.Contains(r.Err, "can be shut down") {
			t.Errorf("%s: %+v", flag, r)
		}
	}
	m.OK("host", "resume", "host-1")
	m.OK("host", "resume", host)
	m.Fails("cannot spare host host-1", begin("host-1")...)
	m.Start(node)
	m.Start(host)
	m.OK(begin("host-1", "--wait", "2m")...)
}

// One volume stays attached on a host that dies, and another is deleted. Its name is in use again.
func TestLongUnservedVolumesAreRebuilt(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	m := testkit.NewMachines(t)
	m.StartAll("meta", 3)
	m.StartAll("host", 4, `replace_after = "2s"`)
	create := func(pattern string) string {
		m.OK("volume", "create", "v", "--size", "128M", "--replicas", "3")
		uri := m.OK("volume", "attach", "v", "--host", "host-1")
		testkit.Tool(t, "qemu-io", "-f", "raw", "-c", "write -P "+pattern+" 63M 2M", "-c", "flush", uri)
		return uri
	}
	create("7")
	m.OK("volume", "detach", "v", "--force")
	m.OK("volume", "rm", "v")
	uri := create("8")
	m.Stop("host-1", syscall.SIGKILL)
	testkit.Until(t, "the deleted volume is rebuilt", func() bool { return !strings.Contains(m.OK("volume", "ls", "--deleted", "-o", "json"), "host-1") })
	testkit.Until(t, "the attached volume is rebuilt", func() bool {
		d := testkit.Decode[clusterops.HostDetail](t, m.OK("host", "show", "host-1", "-o", "json"))
		return len(d.Copies) == 0 && slices.Equal(d.Volumes, []string{"v"})
	})
	show := func() health.Volume {
		return testkit.Decode[health.Volume](t, m.OK("volume", "show", "v", "-o", "json"))
	}
	testkit.Until(t, "the stand-in's epoch has ended", func() bool { return show().Epoch >= 3 })
	m.Start("host-1")
	testkit.Until(t, "its host serves it again", func() bool { return show().Health == "healthy" })
	testkit.Tool(t, "qemu-io", "-f", "raw", "-c", "read -P 8 63M 2M", "-c", "write 0 4k", "-c", "flush", uri)
	m.OK("volume", "undelete", "v", "--name", "old")
	testkit.Tool(t, "qemu-io", "-f", "raw", "-c", "read -P 7 63M 2M", m.OK("volume", "attach", "old"))
}
