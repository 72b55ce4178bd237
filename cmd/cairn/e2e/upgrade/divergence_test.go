package upgrade_test

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chaos/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	"github.com/cairnstore/cairn/internal/release"
	"github.com/cairnstore/cairn/meta/state"
)

// mixedNodes is three metadata nodes of different releases, at the second release's state version.
// When a leader of that release logs a command that it does not know, nodes of the third release
// record a refusal. Nodes of the second release and of this version do not.
type mixedNodes struct {
	*testkit.Cluster
	second, third string   // the releases' programs
	names         []string // the first leader comes first
	version       uint32   // of the state
}

// startMixedNodes starts all nodes and some hosts with the second release, and requires authentication.
func startMixedNodes(t *testing.T, hosts int) *mixedNodes {
	m := &mixedNodes{Cluster: testkit.NewMachines(t), version: 6,
		second: testkit.ReleasedProgram(t, release.Second), third: testkit.ReleasedProgram(t, release.Third)}
	m.Program = m.second
	for n := 1; n <= 3; n++ {
		m.Configure("meta.toml", n)
		m.names = append(m.names, fmt.Sprint("meta-", n))
		m.Start(m.names[n-1])
	}
	m.StartAll("host", hosts)
	m.Program = testkit.Binary(t)
	m.awaitOneState()
	m.OK("secure")
	testkit.Until(t, "authentication is required", func() bool { return m.Cairn("secure", "--require").Status == 0 })
	i := slices.Index(m.names, m.Leader())
	m.names[0], m.names[i] = m.names[i], m.names[0]
	return m
}

// install restarts a node with a program.
func (m *mixedNodes) install(name, program string) {
	m.Stop(name, syscall.SIGKILL)
	m.Program = program
	m.Start(name)
	m.Program = testkit.Binary(m.T)
}

func (m *mixedNodes) awaitOneState() {
	m.T.Helper()
	testkit.Until(m.T, "all nodes run and have one state", func() bool {
		r := m.Cairn("meta", "ls", "-o", "json")
		if r.Status != 0 {
			return false
		}
		nodes := testkit.Decode[[]health.MetaNode](m.T, r.Out)
		return len(nodes) == 3 && !slices.ContainsFunc(nodes, func(n health.MetaNode) bool {
			return n.State != "follower" && !n.Leader || n.Uses != m.version || n.Applied != nodes[0].Applied || n.StateHash != nodes[0].StateHash
		})
	})
}

// awaitSameIndex waits until two nodes have applied the same commands, because status compares only
// such nodes. A follower learns of a commit up to 100 ms after the leader has answered.
func (m *mixedNodes) awaitSameIndex(a, b string) {
	m.T.Helper()
	testkit.Until(m.T, a+" and "+b+" have applied the same commands", func() bool {
		applied := map[string]uint64{}
		if r := m.Cairn("meta", "ls", "-o", "json"); r.Out != "" {
			for _, n := range testkit.Decode[[]health.MetaNode](m.T, r.Out) {
				applied[n.Name] = n.Applied
			}
		}
		return applied[a] > 0 && applied[a] == applied[b]
	})
}

// firstLeads reports whether the first node leads. If not, it forces an election.
func (m *mixedNodes) firstLeads() bool {
	leader := m.Leader()
	if leader != m.names[0] {
		m.Signal(syscall.SIGSTOP, leader)
		testkit.Until(m.T, "another node leads", func() bool { return m.Leader() != leader })
		m.Signal(syscall.SIGCONT, leader)
	}
	return leader == m.names[0]
}

// finding returns what `cairn status` says about a node's divergence.
func (m *mixedNodes) finding(name string) health.Finding {
	return m.findingThatSays(name + " has diverged")
}

func (m *mixedNodes) findingThatSays(what string) health.Finding {
	if r := m.Cairn("status", "-o", "json"); r.Out != "" {
		for _, f := range testkit.Decode[struct{ Evidence []health.Finding }](m.T, r.Out).Evidence {
			if strings.Contains(f.What, what) {
				return f
			}
		}
	}
	return health.Finding{}
}

// diverge gives the followers other programs, and has the first node log an unknown command. It
// returns the finding about the node that is then in the minority.
func (m *mixedNodes) diverge(minority string, programs ...string) (f health.Finding) {
	for i, program := range programs {
		m.install(m.names[i+1], program)
		m.awaitOneState()
	}
	testkit.Until(m.T, "status names "+minority, func() bool {
		if f = m.finding(minority); f.What == "" && m.firstLeads() {
			testkit.Run(m.T, m.third, "volume", "retention", "--minimum", "3d", "--meta", m.MetaAddrs())
			f = m.finding(minority)
		}
		return f.What != ""
	})
	return f
}

// follow does what a finding says, and requires that the cluster recovers.
func (m *mixedNodes) follow(name string, f health.Finding) {
	m.T.Helper()
	if f.Severity != health.Critical || !strings.Contains(f.Next, "install this version of cairn on its machine and restart it") {
		m.T.Fatalf("the finding is %+v", f)
	}
	m.AwaitFinding("meta-diverged")
	m.install(name, testkit.Binary(m.T))
	m.awaitOneState()
	m.OK("tenant", "create", "after")
	m.awaitOneState()
	m.AwaitRecovery("no-hosts")
}

func TestLongUpgradeRepairsNodeThatDivergedAndExited(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	m := startMixedNodes(t, 0)
	victim := m.names[2]
	m.diverge(victim, testkit.Binary(t), m.third)
	var f health.Finding
	testkit.Until(t, "the node exits", func() bool { return !testkit.IsAlive(int64(m.Pid(victim))) })
	testkit.Until(t, "status says why", func() bool {
		f = m.finding(victim)
		return strings.Contains(f.Means, "exit because of that")
	})
	m.follow(victim, f)
}

// The majority's state is the third release's, which this version never reaches by replaying the log.
func TestLongDivergedNodeCopiesStateFromEarlierReleases(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	m := startMixedNodes(t, 0)
	first, next := m.names[0], m.names[1]
	m.follow(first, m.diverge(first, m.third, m.third))

	// The second release rebuilds its state from that copy, and is the source of the next one.
	rebuild := func(name, program string) {
		m.Stop(name, syscall.SIGKILL)
		m.Must(os.RemoveAll(filepath.Join(m.Dir, name, "state")))
		m.install(name, program)
		m.awaitOneState()
	}
	rebuild(first, m.second)
	testkit.Until(t, first+" leads", m.firstLeads)
	m.awaitOneState()
	rebuild(next, testkit.Binary(t))
	testkit.WantText(t, m.Cairn("events"), first+" has diverged", next+" has diverged")
}

// One node is down, so that the other two have no majority.
func TestLongRestoreEndsDivergenceWithoutMajority(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	m := startMixedNodes(t, 1)
	m.OK("volume", "create", "db", "--size", "8M", "--replicas", "1")
	m.WriteTo("db", 1)
	m.OK("snapshot", "create", "db@before")
	m.install(m.names[1], m.third)
	m.awaitOneState()
	testkit.Until(t, m.names[0]+" leads", m.firstLeads)
	m.Stop(m.names[2], syscall.SIGKILL)
	var f health.Finding
	testkit.Until(t, "status reports different states", func() bool {
		if m.Leader() == m.names[0] {
			testkit.Run(t, m.third, "volume", "retention", "--minimum", "3d", "--meta", m.MetaAddrs())
			m.awaitSameIndex(m.names[0], m.names[1])
		} else {
			m.install(m.names[1], m.third) // forces an election
		}
		f = m.findingThatSays("have different states after the same command")
		return f.What != ""
	})
	if f.Severity != health.Critical || !strings.Contains(f.Next, "install this version on every machine") {
		t.Fatalf("the finding is %+v", f)
	}
	advice := m.AwaitFinding("meta-states-differ")
	m.WriteTo("db", 2)

	backup := m.Beside("leader.meta")
	m.Stop("host-1", syscall.SIGTERM)
	advice.Run("meta backup", backup)
	for _, name := range m.names {
		m.Stop(name, syscall.SIGTERM)
	}
	for _, name := range m.names {
		dir := filepath.Join(m.Dir, name)
		m.Must(os.Rename(dir, dir+".old"))
		testkit.Tool(t, m.Program, advice.Command("meta restore", backup, dir+".toml")...)
	}
	for _, name := range m.names {
		m.Start(name)
	}
	m.install("host-1", m.second)
	testkit.WantText(t, m.Cairn("volume", "trust", "--all"), "host host-1 runs an earlier release: install this version")
	m.install("host-1", m.Program)
	advice.Run("volume trust")

	m.version = state.Format
	m.awaitOneState()
	m.AwaitRecovery("guard-unreachable") // the test starts none
	for name, val := range map[string]byte{"db": 2, "db@before": 1} {
		if !bytes.HasPrefix(m.Image(name), bytes.Repeat([]byte{val}, 64<<10)) {
			t.Errorf("%s has lost its data", name)
		}
	}
	m.WriteTo("db", 3)
}
