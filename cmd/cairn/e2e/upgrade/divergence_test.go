package upgrade_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"

	"github.com/dgraph-io/badger/v4"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	"github.com/cairnstore/cairn/meta/state"
)

// threeNodes is a cluster of three metadata nodes and one host.
type threeNodes struct {
	*testkit.Cluster
	names []string // the first leader comes first
}

func startThreeNodes(t *testing.T) *threeNodes {
	m := &threeNodes{testkit.NewMachines(t), []string{"meta-1", "meta-2", "meta-3"}}
	for i, name := range m.names {
		m.Configure("meta.toml", i+1)
		m.Start(name)
	}
	m.StartAll("host", 1)
	m.awaitOneState()
	m.OK("secure")
	testkit.Until(t, "authentication is required", func() bool { return m.Cairn("secure", "--require").Status == 0 })
	i := slices.Index(m.names, m.Leader())
	m.names[0], m.names[i] = m.names[i], m.names[0]
	return m
}

func (m *threeNodes) awaitOneState() {
	m.T.Helper()
	testkit.Until(m.T, "all nodes run and have one state", func() bool {
		r := m.Cairn("meta", "ls", "-o", "json")
		if r.Status != 0 {
			return false
		}
		nodes := testkit.Decode[[]health.MetaNode](m.T, r.Out)
		return len(nodes) == 3 && !slices.ContainsFunc(nodes, func(n health.MetaNode) bool {
			return n.State != "follower" && !n.Leader || n.Applied != nodes[0].Applied || n.StateHash != nodes[0].StateHash
		})
	})
}

// divergeWithoutMajority gives the second node a state of its own, with a matching hash, and stops the third.
func (m *threeNodes) divergeWithoutMajority() testkit.Advice {
	m.Stop(m.names[1], syscall.SIGTERM)
	db, err := badger.Open(badger.DefaultOptions(filepath.Join(m.Dir, m.names[1], "state")).WithLogger(nil))
	m.Must(err)
	m.Must(errors.Join(db.Update(func(txn *badger.Txn) error {
		markKey, key := []byte{0, 'm'}, []byte("\xffcosmic ray") // the mark has the index, and then the hash
		item, err := txn.Get(markKey)
		if err != nil {
			return err
		}
		mark, err := item.ValueCopy(nil)
		if err != nil {
			return err
		}
		binary.BigEndian.PutUint64(mark[8:], binary.BigEndian.Uint64(mark[8:])+state.HashPair(key, key))
		return errors.Join(txn.Set(key, key), txn.Set(markKey, mark))
	}), db.Close()))
	m.Stop(m.names[2], syscall.SIGKILL)
	m.Start(m.names[1])
	return m.AwaitFinding("meta-states-differ")
}

func TestLongDivergedNodeCopiesTheMajoritysState(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	m := startThreeNodes(t)
	m.divergeWithoutMajority()
	snapshots := filepath.Join(m.Dir, m.names[1], "snapshots")
	m.Must(errors.Join(os.Rename(snapshots, snapshots+".away"), os.WriteFile(snapshots, nil, 0o600))) // holds up the repair
	m.Start(m.names[2])
	m.AwaitFinding("meta-diverged", "wait")
	m.Must(errors.Join(os.Remove(snapshots), os.Rename(snapshots+".away", snapshots)))
	m.awaitOneState()
	m.AwaitRecovery("guard-unreachable") // the test starts none
	testkit.WantText(t, m.Cairn("events"), m.names[1]+" has diverged")
}

func TestLongRestoreEndsDivergenceWithoutMajority(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	m := startThreeNodes(t)
	m.OK("volume", "create", "db", "--size", "8M", "--replicas", "1")
	m.WriteTo("db", 1)
	m.OK("snapshot", "create", "db@before")
	advice := m.divergeWithoutMajority()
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
	m.Start("host-1")
	advice.Run("volume trust")

	m.awaitOneState()
	m.AwaitRecovery("guard-unreachable") // the test starts none
	for name, val := range map[string]byte{"db": 2, "db@before": 1} {
		if !bytes.HasPrefix(m.Image(name), bytes.Repeat([]byte{val}, 64<<10)) {
			t.Errorf("%s has lost its data", name)
		}
	}
	m.WriteTo("db", 3)
}
