// This file tests moving chunks between fast and slow stores.

package cluster

import (
	"context"
	"fmt"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

// tieredCluster is a cluster whose hosts each have a fast and a slow store. It has one volume with
// two replicas on the fast stores, filled with a pattern.
type tieredCluster struct {
	*Cluster
	t   *testing.T
	uri string
}

const (
	shelfChunks = 6
	shelfWait   = 2 * testMaxWait // moves are planned every 5 s, sent with a heartbeat, and seen 10 s later
)

// newTieredCluster starts the cluster, fills the volume, and detaches it so that its data counts as
// unused.
func newTieredCluster(t *testing.T) *tieredCluster {
	t.Helper()
	testenv.Programs(t, "qemu-io")
	c := startCluster(t, "--stores", "2", "--slow-stores", "1", "--store-size", "2G")
	s := &tieredCluster{Cluster: c, t: t}
	if err := c.CreateVolume(t.Context(), volumeName, shelfChunks*chunkBytes, 2); err != nil {
		t.Fatal(err)
	}
	s.uri = attach(t, c, gateway)
	for i := range shelfChunks {
		s.io("write", i)
	}
	s.qemu("flush")
	sum := 0
	for _, n := range s.fast() {
		sum += n
	}
	if sum != 2*shelfChunks {
		t.Fatalf("%d of %d new copies are on fast stores", sum, 2*shelfChunks)
	}
	// The gateway's heat counters end with the attachment, and the leader's with the next report.
	if err := c.Detach(t.Context(), volumeName); err != nil {
		t.Fatal(err)
	}
	return s
}

func (s *tieredCluster) cairn(args ...string) string {
	s.t.Helper()
	out, err := s.Cairn(s.t.Context(), args...)
	if err != nil {
		s.t.Fatal(err)
	}
	return out
}

func (s *tieredCluster) qemu(commands ...string) {
	s.t.Helper()
	qemuIO(s.t, s.uri, commands...)
}

// qemuIO runs qemu-io commands and fails the test if any of them fails.
func qemuIO(t *testing.T, uri string, commands ...string) {
	t.Helper()
	args := []string{"-f", "raw"}
	for _, c := range commands {
		args = append(args, "-c", c)
	}
	out, err := exec.CommandContext(t.Context(), "qemu-io", append(args, uri)...).CombinedOutput()
	if err != nil || strings.Contains(string(out), "failed") {
		t.Fatalf("qemu-io %v: %v\n%s", commands, err, out)
	}
}

// io reads or writes a whole chunk. Each chunk has its own pattern byte.
func (s *tieredCluster) io(what string, chunk int) {
	s.t.Helper()
	s.qemu(fmt.Sprintf("%s -P %d %dM 64M", what, 'a'+chunk, 64*chunk))
}

type shelfCopy struct {
	Host, Store     string
	InSync, Filling bool
}

// copies returns each chunk's complete replicas.
func (s *tieredCluster) copies(ctx context.Context) (out [][]shelfCopy, err error) {
	var chunks []struct{ Copies []shelfCopy }
	if err := s.Query(ctx, &chunks, "volume", "map", volumeName); err != nil {
		return nil, err
	}
	for _, c := range chunks {
		if c.Copies = slices.DeleteFunc(c.Copies, func(x shelfCopy) bool { return x.Filling }); len(c.Copies) != 2 || c.Copies[0].Host == c.Copies[1].Host {
			s.t.Fatalf("a chunk has the copies %v: two, on two hosts", c.Copies)
		}
		out = append(out, c.Copies)
	}
	return out, nil
}

// slow returns the slow stores.
func (s *tieredCluster) slow(ctx context.Context) (map[string]bool, error) {
	var stores []struct{ ID, Class string }
	out := map[string]bool{}
	err := s.Query(ctx, &stores, "store", "ls")
	for _, st := range stores {
		out[st.ID[:8]] = st.Class == "slow" // the ID prefix that the chunk map shows
	}
	return out, err
}

// fast counts the replicas on each host's fast store.
func (s *tieredCluster) fast() map[string]int {
	s.t.Helper()
	slow, err := s.slow(s.t.Context())
	if err != nil {
		s.t.Fatal(err)
	}
	chunks, err := s.copies(s.t.Context())
	if err != nil {
		s.t.Fatal(err)
	}
	out := map[string]int{}
	for _, c := range chunks {
		for _, x := range c {
			if !slow[x.Store] {
				out[x.Host]++
			}
		}
	}
	return out
}

func (s *tieredCluster) await(what string, ok func(ctx context.Context) (bool, string, error)) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), shelfWait)
	defer cancel()
	if err := s.Await(ctx, what, ok); err != nil {
		s.t.Fatal(err)
	}
}

// rest waits until the leader plans no more moves and no fast store has more than most replicas.
func (s *tieredCluster) rest(most int) {
	s.t.Helper()
	s.await("chunks are where they belong", func(ctx context.Context) (bool, string, error) {
		plan, err := s.Cairn(ctx, "place", "rebalance", "--dry-run")
		if err != nil {
			return false, "", err
		}
		n := s.fast()
		ok := strings.Contains(plan, "nothing is worth moving")
		for _, x := range n {
			ok = ok && x <= most
		}
		return ok, fmt.Sprintf("%v\n%s", n, plan), nil
	})
}

var movedLine = regexp.MustCompile(`placement moves (\d+) chunks? of volume ` + volumeName + ` \((cool|warm|even|move data)\)`)

// moves counts the moved chunks in the event log, by reason.
func (s *tieredCluster) moves() map[string]int {
	s.t.Helper()
	out := map[string]int{}
	for _, m := range movedLine.FindAllStringSubmatch(s.cairn("events"), -1) {
		n, err := strconv.Atoi(m[1])
		if err != nil {
			s.t.Fatal(err)
		}
		out[m[2]] += n
	}
	return out
}

// A detached volume is moved off the fast stores by maintenance sessions. Chunks that are read move
// back to the reader's fast store, and nothing else moves. The threshold is two chunks of a store's
// 1.4 GiB.
func TestLongTieringMovesColdDataAndBringsItBack(t *testing.T) {
	testenv.Long(t)
	s := newTieredCluster(t)
	s.cairn("place", "policy", "--rebalance", "data", "--cool-after", "5s", "--cool-above", "10")
	s.rest(2)
	cooled := s.moves()
	if n := cooled["cool"]; n < 2*shelfChunks-3*2 || n > 2*shelfChunks || len(cooled) != 1 {
		t.Errorf("moved %v; %d copies were above the level", cooled, 2*shelfChunks-3*2)
	}
	s.uri = attach(t, s.Cluster, gateway)
	slow, err := s.slow(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	local := func(ctx context.Context, chunk int) (store string, err error) {
		chunks, err := s.copies(ctx)
		if err != nil {
			return "", err
		}
		for _, x := range chunks[chunk] {
			if x.Host == gateway {
				store = x.Store
			}
		}
		return store, nil
	}
	hot := -1
	for i := range shelfChunks {
		if st, err := local(t.Context(), i); err != nil {
			t.Fatal(err)
		} else if slow[st] {
			hot = i
		}
	}
	if hot < 0 {
		t.Fatalf("no chunk is on the slow store of %s", gateway)
	}
	s.await("the chunk that is read is back on a fast store", func(ctx context.Context) (bool, string, error) {
		s.io("read", hot)
		st, err := local(ctx, hot)
		return err == nil && !slow[st], st, err
	})
	for i := range shelfChunks {
		s.io("read", i)
	}
	if n := s.moves(); n["warm"] < 1 || n["warm"] > shelfChunks || n["cool"] > cooled["cool"]+n["warm"]+2 {
		t.Errorf("moved %v, after %v: more than came back, and what they put out", n, cooled)
	}
}

// The host whose maintenance session is moving chunks is killed midway, once during cooling and
// once during a drain. Another session finishes the work, and no data is lost.
func TestLongTieringSurvivesKilledMaintenanceSession(t *testing.T) {
	testenv.Long(t)
	t.Setenv("CAIRN_DISK_RULES", "write slow 100ms") // keeps a move in progress long enough to be seen, 8 MiB of staging area at a time
	s := newTieredCluster(t)
	kill := func() {
		t.Helper()
		var by string
		s.await("a maintenance session copies", func(ctx context.Context) (bool, string, error) {
			var chunks []struct{ Copies []shelfCopy }
			if err := s.Query(ctx, &chunks, "volume", "map", volumeName); err != nil {
				return false, "", err
			}
			v, err := s.ShowVolume(ctx, volumeName)
			for _, c := range chunks {
				if slices.ContainsFunc(c.Copies, func(x shelfCopy) bool { return x.Filling }) {
					by = v.Holder
				}
			}
			return by != "", fmt.Sprintf("%+v", v), err
		})
		if err := s.Kill(by); err != nil {
			t.Fatal(err)
		}
	}
	s.cairn("place", "policy", "--rebalance", "data", "--cool-after", "5s", "--cool-above", "10", "--bytes-at-once", "256M")
	kill()
	s.rest(2)
	s.cairn("place", "policy", "--rebalance", "off")
	s.cairn("host", "drain", gateway)
	kill()
	s.await("nothing is left on the drained host", func(ctx context.Context) (bool, string, error) {
		chunks, err := s.copies(ctx)
		for _, c := range chunks {
			if c[0].Host == gateway || c[1].Host == gateway {
				return false, fmt.Sprintf("%v", chunks), err
			}
		}
		return err == nil, "", err
	})
	for _, host := range s.Names("host") {
		s.uri = attach(t, s.Cluster, host)
		for i := range shelfChunks {
			s.io("read", i)
		}
		if err := s.Detach(t.Context(), volumeName); err != nil {
			t.Fatal(err)
		}
	}
}
