package cli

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

	"github.com/cairnstore/cairn/cmd/cairn/internal/health"
	"github.com/cairnstore/cairn/docs/samples"
)

// This test operates three machines configured from the samples. A host joins with a token. A
// metadata node is added, all are restarted in turn without a failed command, and one is removed.
// Without a quorum, commands name the missing nodes while I/O continues. Every metric used by the
// alerts and the dashboard exists.
func TestSampleClusterOperations(t *testing.T) {
	t.Parallel()
	m := newMachines(t)
	for n := 1; n <= 3; n++ {
		m.config("meta.toml", n)
		m.start(fmt.Sprintf("meta-%d", n))
	}
	for n := 1; n <= 2; n++ {
		m.config("host.toml", n)
		m.start(fmt.Sprintf("host-%d", n))
	}
	m.joinWithToken()
	m.ok("volume", "create", "v", "--size", "512M")
	uri := m.ok("volume", "attach", "v")
	tool(t, "qemu-io", "-f", "raw", "-c", "write -P 7 0 1M", "-c", "read 0 1M", uri)
	m.checkSampleMetrics()

	m.config("meta-join.toml", 4)
	m.start("meta-4")
	if ms := decodeJSON[[]health.MetaNode](t, m.ok("meta", "add", "--api", "127.0.0.4"+m.port[":7100"], "-o", "json")); len(ms) != 4 {
		t.Errorf("meta add reports %+v", ms)
	}
	m.restartEachMeta(4)
	m.stop("meta-2", syscall.SIGKILL) // a permanent loss
	m.ok("meta", "remove", "meta-2")
	until(t, "three nodes of one state", func() bool {
		ms := decodeJSON[[]health.MetaNode](t, m.ok("meta", "ls", "-o", "json"))
		return len(ms) == 3 && ms[0].StateHash == ms[1].StateHash && ms[0].StateHash == ms[2].StateHash
	})
	m.checkMetaBackup()
	m.checkQuorumLoss(uri)
	for _, name := range []string{"host-1", "host-2", "host-3", "meta-1", "meta-3"} {
		m.stop(name, syscall.SIGTERM)
		for line := range strings.Lines(m.stderr[name].String()) { // the samples select JSON logs
			var l struct{ Time, Level, Msg string }
			if err := json.Unmarshal([]byte(line), &l); err != nil || l.Time == "" || l.Level == "" || l.Msg == "" {
				t.Errorf("%s logs %q: %v", name, line, err)
			}
		}
	}
}

// joinWithToken checks that the third host can join only with a token.
func (m *machines) joinWithToken() {
	token := m.ok("host", "token")
	m.config("host.toml", 3)
	r := run(m.t, bin(m.t), "host", "run", "--config", filepath.Join(m.dir, "host-3.toml"))
	if r.status != exitFailed || !strings.Contains(r.err, "no join token") {
		m.t.Fatalf("a host without a token: %d %s", r.status, r.err)
	}
	m.config("host.toml", 3, fmt.Sprintf("join_token = %q", token))
	m.start("host-3")
}

// checkSampleMetrics checks that every metric used by the sample alerts and dashboard exists.
func (m *machines) checkSampleMetrics() {
	metrics := map[string]bool{}
	for n := 1; n <= 3; n++ {
		m.scrape(fmt.Sprintf("127.0.0.%d%s", n, m.port[":7102"]), metrics)
		m.scrape(fmt.Sprintf("127.0.0.%d%s", n, m.port[":7112"]), metrics)
	}
	// This cluster has no VMs or policies, so their metrics are taken from the reference, which is
	// generated from the code.
	reference, err := os.ReadFile("../../../../docs/reference/metrics.md")
	if err != nil {
		m.t.Fatal(err)
	}
	for _, row := range regexp.MustCompile("(?m)^\\| `(vm_[a-z_]+|policy_[a-z_]+|volumes_without_policy)[{`]").FindAllSubmatch(reference, -1) {
		metrics["cairn_"+string(row[1])] = true
	}
	metrics["cairn_disk_ok"] = true // needs smartctl; TestLongDevicesOfARunningHost scrapes it
	for _, file := range []string{"alerts.yml", "grafana.json"} {
		b, err := samples.Files.ReadFile(file)
		if err != nil {
			m.t.Fatal(err)
		}
		for _, name := range regexp.MustCompile(`cairn_[a-z_]+`).FindAllString(string(b), -1) {
			if !metrics[name] {
				m.t.Errorf("%s names %s, which no daemon has", file, name)
			}
		}
	}
}

// restartEachMeta restarts the metadata nodes in turn, as an upgrade does, while commands run. No
// command may fail.
func (m *machines) restartEachMeta(nodes int) {
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	var failed []string
	made := 0
	wg.Go(func() {
		for ; ctx.Err() == nil; made++ {
			if r := m.cairn("volume", "create", fmt.Sprintf("r%d", made), "--size", "1G"); r.status != 0 {
				failed = append(failed, r.err)
			}
		}
	})
	for n := 1; n <= nodes; n++ {
		name := fmt.Sprintf("meta-%d", n)
		m.stop(name, syscall.SIGTERM)
		m.start(name)
		until(m.t, name+" follows again", func() bool {
			for _, x := range decodeJSON[[]health.MetaNode](m.t, m.ok("meta", "ls", "-o", "json")) {
				if x.Name != "" && x.ID != x.Name { // also for a node that was added later
					m.t.Fatalf("node %s has the id %s", x.Name, x.ID)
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
		m.t.Fatalf("of %d commands during the rolling restart %d failed: %v", made, len(failed), failed)
	}
}

// checkMetaBackup checks that a metadata backup verifies, and is not restored over existing data.
func (m *machines) checkMetaBackup() {
	backup := filepath.Join(m.dir, "backup")
	m.ok("meta", "backup", backup)
	if r := run(m.t, bin(m.t), "meta", "restore", backup, "--check"); r.status != 0 || !strings.Contains(r.out, "intact; cluster garage") {
		m.t.Fatalf("the backup: %+v", r)
	}
	if r := run(m.t, bin(m.t), "meta", "restore", backup, "--config", filepath.Join(m.dir, "meta-1.toml")); r.status != exitFailed || !strings.Contains(r.err, "not empty") {
		m.t.Fatalf("a restore over data: %+v", r)
	}
}

// checkQuorumLoss stops two of three metadata nodes. Commands must name the missing nodes, and I/O
// on uri must continue.
func (m *machines) checkQuorumLoss(uri string) {
	m.stop("meta-3", syscall.SIGKILL)
	m.stop("meta-4", syscall.SIGKILL)
	m.fails("has no leader: 2 of its 3 nodes must be up for a quorum, and ", "volume", "create", "w", "--size", "1G")
	if r := m.cairn("volume", "create", "w", "--size", "1G"); !strings.Contains(r.err, "meta-3 (127.0.0.3") || !strings.Contains(r.err, "meta-4 (127.0.0.4") {
		m.t.Fatalf("who is missing: %s", r.err)
	}
	if r := m.cairn("status"); r.status != exitFailed || !strings.Contains(r.out, "write to allocated space") {
		m.t.Fatalf("status without a leader: %+v", r)
	}
	// The lease has expired by now, so the replicas confirm each read.
	tool(m.t, "qemu-io", "-f", "raw", "-c", "write -P 8 64k 64k", "-c", "flush", "-c", "read -P 8 64k 64k", "-c", "read -P 7 0 64k", uri)
	m.start("meta-3")
	until(m.t, "it comes back by itself", func() bool { return m.cairn("volume", "create", "w", "--size", "1G").status == 0 })
	tool(m.t, "qemu-io", "-f", "raw", "-c", "read -P 8 64k 64k", "-c", "read -P 7 0 64k", uri)
}
