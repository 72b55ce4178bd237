package vm_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/local"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/netplane/keyring"
)

// A VM's metrics agree with those of its volume and with the kernel's accounting, within 1 %.
func TestLongVMMetricsMatchVolumeAndKernel(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	testkit.NeedQEMU(t)
	n := testkit.Up(t, testkit.Dir(t), "--processes", "--hosts", "1", "--meta-nodes", "1")
	scrape := serveMetrics(n)
	g := testkit.BootOn(t, n)
	g.Sh("dd if=/dev/zero of=/dev/vda bs=64k count=128 oflag=direct", "dd if=/dev/vda of=/dev/null bs=4k count=300 iflag=direct")
	used := func() float64 {
		p, err := linux.ReadProcess(int(g.Show().Pid))
		if err != nil {
			t.Fatal(err)
		}
		return p.CPU.Seconds()
	}
	before, is, after := used(), scrape(), used()
	if cpu := is[`cairn_vm_cpu_seconds_total{vm="m"}`]; cpu < 0.99*before || cpu > 1.01*after {
		t.Errorf("it has used %v s of processors, and its QEMU from %v to %v", cpu, before, after)
	}
	for op, least := range map[string]float64{"write": 128 * 64 << 10, "read": 300 * 4 << 10} {
		for _, what := range []string{"bytes", "requests"} {
			vm, volume := is[fmt.Sprintf(`cairn_vm_disk_%s_total{op=%q,vm="m",volume="v"}`, what, op)], is[fmt.Sprintf(`cairn_nbd_%s_total{op=%q,volume="v"}`, what, op)]
			if vm == 0 || math.Abs(vm-volume) > volume/100 || what == "bytes" && vm < least {
				t.Errorf("%s, %s: %v of the VM, %v of its volume", op, what, vm, volume)
			}
		}
	}
}

// serveMetrics restarts host-1 with a metrics listener and returns a function that scrapes it.
func serveMetrics(n *testkit.Cluster) func() map[string]float64 {
	must := func(errs ...error) {
		n.T.Helper()
		if err := errors.Join(errs...); err != nil {
			n.T.Fatal(err)
		}
	}
	file := filepath.Join(n.Dir, "host-1", "config.toml")
	addrs, err := local.FreePorts(1)
	config, rerr := os.ReadFile(file)
	pid, perr := local.ReadPid(filepath.Join(n.Dir, "run", "host-1.pid"))
	must(err, rerr, perr)
	must(os.WriteFile(file, fmt.Appendf(nil, "metrics = %q\n%s", addrs[0], config), 0o600), syscall.Kill(pid, syscall.SIGTERM))
	s, keys := testkit.Socket{Addr: addrs[0], Owner: keyring.HostName("host-1")}, n.WithKey(n.Dir, "identity", "meta-1")
	hc := &http.Client{Transport: &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) { return testkit.DialAs(ctx, s, keys) }}}
	testkit.Until(n.T, "the host is back", func() bool {
		rep, err := hc.Get("http://" + s.Addr + "/metrics")
		return err == nil && rep.Body.Close() == nil
	})
	return func() map[string]float64 {
		rep, err := hc.Get("http://" + s.Addr + "/metrics")
		must(err)
		b, err := io.ReadAll(rep.Body)
		must(err, rep.Body.Close())
		is := map[string]float64{}
		for line := range strings.Lines(string(b)) {
			if name, value, ok := strings.Cut(strings.TrimSpace(line), " "); ok && name != "#" {
				is[name], err = strconv.ParseFloat(value, 64)
				must(err)
			}
		}
		return is
	}
}
