package advice_test

import (
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/local"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// With the sample configuration, Prometheus finds every machine once, also those that are down.
func TestLongPrometheusDiscoversAllMachines(t *testing.T) {
	long(t)
	testenv.Programs(t, "prometheus", "promtool")
	c := start(t, 3, 4)
	requireAuthentication(c)
	testkit.Tool(t, c.Program, "login", c.OK("user", "add", "prometheus", "--role", "metrics"), "--to", c.Beside("login"))
	sample := testkit.Tool(t, c.Program, "config", "sample", "prometheus.yml", "--machines", "127.0.0.1,127.0.0.2,127.0.0.3,127.0.0.4")
	if two := testkit.Tool(t, c.Program, "config", "sample", "prometheus.yml", "--machines", "127.0.0.1,127.0.0.2"); strings.Count(two, "/discovery/") != 2 {
		t.Errorf("two machines have one metadata node:\n%s", two)
	}
	sample = strings.NewReplacer(":7102", c.Ports[":7102"], "/etc/cairn/prometheus", c.Beside("login")).Replace(sample)
	c.Stop("host-2", syscall.SIGKILL)
	c.Stop("meta-3", syscall.SIGKILL)
	addr, err := local.FreePorts(1)
	c.Must(err)
	cmd := exec.CommandContext(t.Context(), "prometheus", "--config.file", fileWith(c, "prometheus.yml", sample), "--storage.tsdb.path", c.Beside("tsdb"), "--web.listen-address", addr[0])
	c.Must(cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() }) // it has been killed
	await := func(query string) {
		testkit.UntilFinding(t, query, func() bool {
			return strings.Contains(testkit.Run(t, "promtool", "query", "instant", "http://"+addr[0], query).Out, "=>")
		})
	}
	await(`count(up{job="cairn-host"}) == 4 and count(up{job="cairn-meta"}) == 3 and sum(up) == 5 and sum(cairn_status) == 2`)
	c.Start("meta-3")
	c.Start("host-2")
	await(`sum(up) == 7 and sum(cairn_status) == 0`)
}
