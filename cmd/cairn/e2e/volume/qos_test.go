package volume_test

import (
	"encoding/json"
	"fmt"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// An IOPS limit holds for a real client. A volume whose reservation is not met throttles its
// neighbour until the reservation is removed.
func TestQoSLimitAndReservation(t *testing.T) {
	t.Parallel()
	testenv.Programs(t, "fio")
	n := testkit.Up(t, testkit.Dir(t), "--meta-nodes", "1")
	const iops, burst = 200, 1 // the limit; its burst in seconds
	uris := map[string]string{}
	for name, bounds := range map[string][]string{"bound": {"--iops", fmt.Sprint(iops)}, "promised": {"--min-iops", "1000000"}, "other": nil} {
		n.OK(append([]string{"volume", "create", name, "--size", "64M"}, bounds...)...)
		uris[name] = n.OK("volume", "attach", name, "--host", "host-1")
	}
	load := func(name string, seconds int) []string {
		return []string{"--name=v", "--ioengine=nbd", "--uri=" + uris[name], "--rw=randrw", "--bs=4k", "--iodepth=8", "--size=64m", "--time_based",
			fmt.Sprintf("--runtime=%d", seconds), "--output-format=json"}
	}
	out := testkit.Tool(t, "fio", load("bound", 3)...)
	var res struct {
		Jobs []struct {
			Read, Write struct {
				Ios     int `json:"total_ios"`
				Runtime int `json:"runtime"` // ms
			}
		}
	}
	if err := json.Unmarshal([]byte(out[strings.IndexByte(out, '{'):]), &res); err != nil || len(res.Jobs) != 1 {
		t.Fatalf("fio says %s: %v", out, err)
	}
	j := res.Jobs[0]
	if ops, ms := j.Read.Ios+j.Write.Ios, max(j.Read.Runtime, j.Write.Runtime); ops == 0 || ops > iops*ms/1000+iops*burst+8 {
		t.Errorf("%d operations in %d ms, with a bound of %d a second", ops, ms, iops)
	}

	for _, name := range []string{"promised", "other"} {
		fio := exec.Command("fio", load(name, 120)...)
		fio.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
		if err := fio.Start(); err != nil {
			t.Fatal(err)
		}
		defer func() {
			_ = fio.Process.Kill() // it may have ended
			_ = fio.Wait()         // killed
		}()
	}
	const held = "to meet the reservations of other volumes"
	shown := func(name string) string { return n.OK("volume", "show", name) }
	testkit.Until(t, "the neighbour is held back", func() bool { return strings.Contains(shown("other"), held) })
	n.OK("volume", "set", "promised", "--min-iops", "0")
	testkit.Until(t, "nobody is held back any more", func() bool { return !strings.Contains(shown("other"), held) })
}

// Setting one limit of a volume or one quota of a tenant leaves the others unchanged.
func TestSetKeepsOmittedSettings(t *testing.T) {
	t.Parallel()
	n := testkit.Shared(t)
	n.OK("volume", "create", "v", "--size", "64M", "--iops", "5000", "--tenant", "acme")
	n.OK("volume", "set", "v", "--min-iops", "100")
	n.OK("volume", "set", "v", "--bandwidth", "200M", "--iops", "4000")
	if w := testkit.Decode[health.Volume](t, n.OK("volume", "show", "v", "-o", "json")); w.Qos == nil || w.Qos.IOPS != 4000 || w.Qos.MinIOPS != 100 || w.Qos.Bandwidth != 200<<20 {
		t.Fatalf("bounds: %+v", w.Qos)
	}
	n.OK("tenant", "set", "acme", "--logical", "1G")
	n.OK("tenant", "set", "acme", "--physical", "2G")
	if ts := testkit.Decode[[]health.Tenant](t, n.OK("tenant", "ls", "-o", "json")); len(ts) != 1 || ts[0].LogicalQuota != 1<<30 || ts[0].PhysicalQuota != 2<<30 {
		t.Fatalf("quotas: %+v", ts)
	}
	n.Refuses("over its quota of 1 GiB", "volume", "create", "w", "--size", "1G", "--tenant", "acme", "--replicas", "1")
	n.OK("tenant", "set", "acme", "--logical", "0")
	n.OK("volume", "create", "w", "--size", "960M", "--tenant", "acme", "--replicas", "1")
	n.OK("volume", "snapshot", "v", "--name", "s")
	n.OK("volume", "clone", "v@s", "c")
	if out := n.OK("volume", "show", "c"); !strings.Contains(out, "v@s") {
		t.Errorf("a clone does not show what it is one of: %s", out)
	}
	n.Refuses("c", "volume", "rm", "v")
}
