// This file starts the clusters.

package soak_test

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	"github.com/cairnstore/cairn/netplane/keyring"
)

// auditMiB is the smallest audit_max_size.
const auditMiB = 16

// site is a cluster with authentication, whose caches are small enough to fill early.
type site struct {
	*testkit.Cluster
	label string
	keys  *keyring.Ring
}

func startSite(t *testing.T, label string, nodes, hosts int) (*site, []*daemon) {
	s := &site{Cluster: testkit.NewMachines(t), label: label}
	audit, key := fmt.Sprintf(`audit_max_size = "%dM"`, auditMiB), s.Beside("key")
	testkit.Tool(t, s.Program, "config", "key", key)
	if nodes > 1 {
		s.withProbe(func() { s.StartAll("meta", nodes, audit) })
	} else {
		s.Must(machines.EditConfig(s.Configure("meta.toml", 1, audit), func(cfg machines.Config) {
			cfg["peer"] = []map[string]any{{"id": cfg["id"], "api": cfg["api"], "raft": cfg["raft"]}}
		}))
		s.Address = []string{"--meta", "127.0.0.1" + s.Ports[":7100"]}
		s.start("meta-1")
	}
	var daemons []*daemon
	for n := 1; n <= nodes; n++ {
		daemons = append(daemons, &daemon{site: s, kind: "meta", n: n})
	}
	for n := 1; n <= hosts; n++ {
		file := s.Configure("host.toml", n, audit, "cpus = 4", `memory = "1G"`, `read_cache = "1M"`)
		s.Must(machines.EditConfig(file, func(cfg machines.Config) {
			cfg["meta"] = cfg["meta"].([]any)[:nodes]
			cfg["key"] = []map[string]any{{"name": "default", "file": key}}
			cfg["store"] = []map[string]any{{"path": filepath.Join(s.Dir, fmt.Sprint("store-", n)), "size": "512M"}}
		}))
		for _, kind := range []string{"host", "guard"} {
			d := &daemon{site: s, kind: kind, n: n}
			s.start(d.name())
			daemons = append(daemons, d)
		}
	}
	s.retry("secure")
	s.retry("secure", "--require")
	s.keys = s.WithKey(s.Dir, "identity", "meta-1")
	return s, daemons
}

// withProbe makes daemons start from the test binary. Commands do not, because it starts slowly.
func (s *site) withProbe(start func()) {
	self, err := os.Executable()
	s.Must(err)
	plain := s.Program
	s.Program = self
	start()
	s.Program = plain
}

func (s *site) start(name string) { s.withProbe(func() { s.Start(name) }) }

// retry repeats a command that may be refused for a while, as after a fault.
func (s *site) retry(args ...string) string {
	s.T.Helper()
	var r testkit.Result
	testkit.UntilFinding(s.T, fmt.Sprint("cairn ", args), func() bool {
		last := r.Err
		if r = s.Cairn(args...); r.Status != testkit.ExitOK && r.Err != last {
			s.T.Logf("retrying %v: %s", args, r.Err)
		}
		return r.Status == testkit.ExitOK
	})
	return r.Out
}
