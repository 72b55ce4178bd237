package cluster_test

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	"github.com/cairnstore/cairn/docs/samples"
)

// This test operates three machines configured from the samples. A host joins with a token. A
// metadata node is added, all are restarted in turn without a failed command, and one is removed.
// Without a quorum, commands name the missing nodes while I/O continues. Every metric used by the
// alerts and the dashboard exists.
func TestSampleClusterOperations(t *testing.T) {
	t.Parallel()
	m := testkit.NewMachines(t)
	m.StartAll("meta", 3)
	m.StartAll("host", 2)
	joinWithToken(m)
	m.OK("volume", "create", "v", "--size", "512M")
	uri := m.OK("volume", "attach", "v")
	testkit.Tool(t, "qemu-io", "-f", "raw", "-c", "write -P 7 0 1M", "-c", "read 0 1M", uri)
	checkSampleMetrics(m)

	m.Configure("meta-join.toml", 4)
	m.Start("meta-4")
	if ms := testkit.Decode[[]health.MetaNode](t, m.OK("meta", "add", "--api", "127.0.0.4"+m.Ports[":7100"], "-o", "json")); len(ms) != 4 {
		t.Errorf("meta add reports %+v", ms)
	}
	restartEachMeta(m, 4)
	m.Stop("meta-2", syscall.SIGKILL) // a permanent loss
	m.Leader()
	m.OK("meta", "remove", "meta-2")
	testkit.Until(t, "three nodes of one state", func() bool {
		ms := testkit.Decode[[]health.MetaNode](t, m.OK("meta", "ls", "-o", "json"))
		return len(ms) == 3 && ms[0].StateHash == ms[1].StateHash && ms[0].StateHash == ms[2].StateHash
	})
	checkMetaBackup(m)
	checkQuorumLoss(m, uri)
	for _, name := range []string{"host-1", "host-2", "host-3", "meta-1", "meta-3"} {
		m.Stop(name, syscall.SIGTERM)
		for line := range strings.Lines(m.Log(name)) { // the samples select JSON logs
			var l struct{ Time, Level, Msg string }
			if err := json.Unmarshal([]byte(line), &l); err != nil || l.Time == "" || l.Level == "" || l.Msg == "" {
				t.Errorf("%s logs %q: %v", name, line, err)
			}
		}
	}
}

// joinWithToken checks that the third host can join only with a token.
func joinWithToken(m *testkit.Cluster) {
	token := m.OK("host", "token")
	m.Configure("host.toml", 3)
	r := testkit.Run(m.T, testkit.Binary(m.T), "host", "run", "--config", filepath.Join(m.Dir, "host-3.toml"))
	if r.Status != testkit.ExitFailed || !strings.Contains(r.Err, "no join token") {
		m.T.Fatalf("a host without a token: %d %s", r.Status, r.Err)
	}
	m.Configure("host.toml", 3, fmt.Sprintf("join_token = %q", token))
	m.Start("host-3")
}

// checkSampleMetrics checks that every metric used by the sample alerts and dashboard exists.
func checkSampleMetrics(m *testkit.Cluster) {
	metrics := map[string]bool{}
	scrape := func() {
		for n := 1; n <= 3; n++ {
			m.Scrape(fmt.Sprintf("127.0.0.%d%s", n, m.Ports[":7102"]), metrics)
			m.Scrape(fmt.Sprintf("127.0.0.%d%s", n, m.Ports[":7112"]), metrics)
		}
	}
	// This cluster has no VMs, policies or standbys, so their metrics are taken from the reference, which is
	// generated from the code.
	reference, err := os.ReadFile("../../../../docs/reference/metrics.md")
	if err != nil {
		m.T.Fatal(err)
	}
	for _, row := range regexp.MustCompile("(?m)^\\| `(vm_[a-z_]+|policy_[a-z_]+|standby[a-z_]+|volumes_without_policy)[{`]").FindAllSubmatch(reference, -1) {
		metrics["cairn_"+string(row[1])] = true
	}
	metrics["cairn_disk_ok"] = true // needs smartctl; TestLongDevicesOfARunningHost scrapes it
	for _, file := range []string{"alerts.yml", "grafana.json"} {
		b, err := samples.Files.ReadFile(file)
		if err != nil {
			m.T.Fatal(err)
		}
		for _, name := range regexp.MustCompile(`cairn_[a-z_]+`).FindAllString(string(b), -1) {
			if !metrics[name] { // the cluster's metrics need a leader that has heard from every host
				testkit.Until(m.T, fmt.Sprintf("a daemon has %s, which %s names", name, file), func() bool { scrape(); return metrics[name] })
			}
		}
	}
}

// restartEachMeta restarts the metadata nodes in turn, as an upgrade does, while commands run. No
// command may fail.
func restartEachMeta(m *testkit.Cluster, nodes int) {
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	var failed []string
	made := 0
	wg.Go(func() {
		for ; ctx.Err() == nil; made++ {
			if r := m.Cairn("volume", "create", fmt.Sprintf("r%d", made), "--size", "1G"); r.Status != 0 {
				failed = append(failed, r.Err)
			}
		}
	})
	for n := 1; n <= nodes; n++ {
		name := fmt.Sprintf("meta-%d", n)
		m.Stop(name, syscall.SIGTERM)
		m.Start(name)
		testkit.Until(m.T, name+" follows again", func() bool {
			for _, x := range testkit.Decode[[]health.MetaNode](m.T, m.OK("meta", "ls", "-o", "json")) {
				if x.Name != "" && x.ID != x.Name { // also for a node that was added later
					m.T.Fatalf("node %s has the id %s", x.Name, x.ID)
				}
				if x.Name == name && (x.State == "follower" || x.State == "leader") {
					return true
				}
			}
			return false
		})
	}
	cancel()
	wg.Wait()
	if len(failed) > 0 || made == 0 {
		m.T.Fatalf("of %d commands during the rolling restart %d failed: %v", made, len(failed), failed)
	}
}

// checkMetaBackup checks that a metadata backup verifies, and is not restored over existing data.
func checkMetaBackup(m *testkit.Cluster) {
	backup := filepath.Join(m.Dir, "backup")
	m.OK("meta", "backup", backup)
	if r := testkit.Run(m.T, testkit.Binary(m.T), "meta", "restore", backup, "--check"); r.Status != 0 || !strings.Contains(r.Out, "intact; cluster garage") {
		m.T.Fatalf("the backup: %+v", r)
	}
	if r := testkit.Run(m.T, testkit.Binary(m.T), "meta", "restore", backup, "--config", filepath.Join(m.Dir, "meta-1.toml")); r.Status != testkit.ExitFailed || !strings.Contains(r.Err, "not empty") {
		m.T.Fatalf("a restore over data: %+v", r)
	}
}

// checkQuorumLoss stops two of three metadata nodes. Commands must name the missing nodes, and I/O
// on uri must continue.
func checkQuorumLoss(m *testkit.Cluster, uri string) {
	m.Stop("meta-3", syscall.SIGKILL)
	m.Stop("meta-4", syscall.SIGKILL)
	m.Fails("has no leader: 2 of its 3 nodes must be up for a quorum, and ", "volume", "create", "w", "--size", "1G")
	if r := m.Cairn("volume", "create", "w", "--size", "1G"); !strings.Contains(r.Err, "meta-3 (127.0.0.3") || !strings.Contains(r.Err, "meta-4 (127.0.0.4") {
		m.T.Fatalf("who is missing: %s", r.Err)
	}
	if r := m.Cairn("status"); r.Status != testkit.ExitFailed || !strings.Contains(r.Out, "write to allocated space") {
		m.T.Fatalf("status without a leader: %+v", r)
	}
	// The lease has expired by now, so the replicas confirm each read.
	testkit.Tool(m.T, "qemu-io", "-f", "raw", "-c", "write -P 8 64k 64k", "-c", "flush", "-c", "read -P 8 64k 64k", "-c", "read -P 7 0 64k", uri)
	m.Start("meta-3")
	m.Leader()
	m.OK("volume", "create", "x", "--size", "1G") // w may exist: the last leader can have logged its creation
	testkit.Tool(m.T, "qemu-io", "-f", "raw", "-c", "read -P 8 64k 64k", "-c", "read -P 7 0 64k", uri)
}
