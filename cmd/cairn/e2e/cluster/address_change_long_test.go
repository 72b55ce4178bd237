package cluster_test

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// renumber changes the address of machine n to 127.0.0.nn, in that machine's configuration only.
func renumber(m *testkit.Cluster, n int) {
	m.T.Helper()
	names := []string{fmt.Sprintf("meta-%d", n), fmt.Sprintf("host-%d", n)}
	for _, name := range slices.Backward(names) {
		m.Stop(name, syscall.SIGTERM)
	}
	for _, name := range names {
		file := filepath.Join(m.Dir, name+".toml")
		b, err := os.ReadFile(file)
		b = bytes.ReplaceAll(b, fmt.Appendf(nil, "127.0.0.%d:", n), fmt.Appendf(nil, "127.0.0.%d%d:", n, n))
		if err := errors.Join(err, os.WriteFile(file, b, 0o600)); err != nil {
			m.T.Fatal(err)
		}
		m.Start(name)
	}
}

// Two of three machines change their addresses while the third serves a volume, a snapshot and a
// clone whose data they store.
func TestLongAddressChangeKeepsVolumesAvailable(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	m := testkit.NewMachines(t)
	for _, kind := range []string{"meta", "host"} {
		for n := 1; n <= 3; n++ {
			var token []string
			if kind == "host" && n > 1 {
				token = []string{fmt.Sprintf("join_token = %q", m.OK("host", "token"))}
			}
			m.Configure(kind+".toml", n, token...)
			m.Start(fmt.Sprintf("%s-%d", kind, n))
		}
	}
	io := func(uri string, args ...string) {
		t.Helper()
		if out := testkit.Tool(t, "qemu-io", append([]string{"-f", "raw", uri}, args...)...); strings.Contains(out, "failed") {
			t.Fatal(out)
		}
	}
	m.OK("volume", "create", "origin", "--size", "64M", "--replicas", "1")
	io(m.OK("volume", "attach", "origin", "--host", "host-2"), "-c", "write -P 5 0 1M", "-c", "flush")
	m.OK("volume", "snapshot", "origin", "--name", "s")
	m.OK("volume", "detach", "origin")
	m.OK("volume", "clone", "origin@s", "clone")
	m.OK("volume", "create", "v", "--size", "64M")
	uris := map[string]string{}
	for _, name := range []string{"origin@s", "clone", "v"} {
		uris[name] = m.OK("volume", "attach", name, "--host", "host-1")
	}
	io(uris["v"], "-c", "write -P 6 0 1M", "-c", "flush")

	for n := 2; n <= 3; n++ {
		renumber(m, n)
		io(uris["origin@s"], "-r", "-c", "read -P 5 0 1M")
		io(uris["clone"], "-c", "read -P 5 0 1M")
		io(uris["v"], "-c", "write -P 7 0 1M", "-c", "flush")
		testkit.Until(t, "all replicas in sync", func() bool {
			return testkit.Decode[health.Volume](t, m.OK("volume", "show", "v", "-o", "json")).Health == "healthy"
		})
		api := fmt.Sprintf("127.0.0.%d%d%s", n, n, m.Ports[":7100"])
		if r := m.Cairn("meta", "add", "--api", api, "--replace", fmt.Sprintf("meta-%d", n)); r.Status != 0 || !strings.Contains(r.Err, "no node was removed") {
			t.Fatalf("meta add: %d %s", r.Status, r.Err)
		}
		testkit.Until(t, "all metadata nodes reachable", func() bool { return !strings.Contains(m.OK("meta", "ls"), "unreachable") })
	}
}
