package netlab

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/check"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/chaos/rig/traffic"
	"github.com/cairnstore/cairn/netplane/topology"
	"github.com/cairnstore/cairn/proto/status"
)

const (
	volume      = "v"
	volumeBytes = 256 << 20
)

// world is a cluster in a lab with a volume of three replicas on host-1.
type world struct {
	t *testing.T
	*Lab
	c  *Cluster
	io *check.Load // reused across runs, so each must read what the previous one wrote
}

func newWorldOf(t *testing.T, cfg Config) *world {
	t.Helper()
	return newWorldBy(t, cfg, (*Lab).StartCluster, converge)
}

// newWorldBy starts the cluster with start, and creates the volume when ready has returned.
func newWorldBy(t *testing.T, cfg Config, start func(*Lab, context.Context, string) (*Cluster, error), ready func(*testing.T, *Lab)) *world {
	t.Helper()
	requireLab(t)
	bin := testenv.Binary(t)
	cfg.Dir, cfg.Bare = t.TempDir(), true
	l, err := New(cfg)
	must(t, err)
	t.Cleanup(func() { must(t, l.Close()) })
	c, err := start(l, t.Context(), bin)
	must(t, err)
	w := &world{t: t, Lab: l, c: c}
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(c.Tail())
		}
		must(t, c.Close())
	})
	ready(t, l)
	w.cairn("volume", "create", volume, "--size", fmt.Sprint(volumeBytes), "--replicas", "3")
	w.cairn("volume", "attach", volume, "--host", "host-1")
	w.io = check.NewLoad(check.Config{Dial: check.NBD("nbd+unix:///"+volume+"?socket="+c.NBD(1), nil), Seed: 1, Blocks: 512, Depth: 8, Rate: 1500})
	return w
}

func (w *world) cairn(args ...string) string {
	w.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	out, err := w.c.Cairn(ctx, args...)
	must(w.t, err)
	return out
}

// members returns the volume's revision and its number of in-sync members.
func (w *world) members() (revision uint64, inSync int) {
	w.t.Helper()
	v, err := w.c.ShowVolume(context.Background(), volume)
	must(w.t, err)
	for _, m := range v.Members {
		if m.InSync {
			inSync++
		}
	}
	return v.Revision, inSync
}

// problems returns the problems that `cairn status` reports.
func (w *world) problems() string {
	w.t.Helper()
	var v struct{ Problems []string }
	must(w.t, json.Unmarshal([]byte(w.cairn("status", "-o", "json")), &v))
	return strings.Join(v.Problems, "; ")
}

// AwaitFinding waits for a finding of `cairn status`, repairs its cause, and requires recovery. Package
// health looks for calls of this name.
func (w *world) AwaitFinding(code string, repair func()) {
	w.t.Helper()
	await(w.t, "the finding "+code, func() bool { return strings.Contains(w.cairn("status", "-o", "json"), `"`+code+`"`) })
	repair()
	await(w.t, "recovery from "+code, func() bool { return w.problems() == "" })
}

// during calls act in the middle of a load and returns the highest latency. Every operation must
// succeed and return correct data.
func (w *world) during(what string, act func()) time.Duration {
	w.t.Helper()
	since := len(w.io.History().Ops())
	job := traffic.Start(context.Background(), w.io.Run)
	more := func(n int) {
		at := traffic.Completed(w.io) + n
		await(w.t, "I/O "+what, func() bool { return traffic.Completed(w.io) >= at || job.Alive() != nil })
	}
	more(300)
	act()
	more(1500)
	if err := job.Stop(); err != nil {
		w.t.Errorf("%s: %v", what, err)
	}
	d := slowest(w.io.History(), since)
	w.t.Logf("%s: longest operation %v", what, d)
	return d
}

// With any protocol, losing a single link or spine causes no I/O error and no exclusion, and status
// names the cause. Another path carries the traffic, so all replicas stay in sync.
func TestStorageSurvivesCuts(t *testing.T) { testStorageSurvivesCuts(t, topology.BGP) }

func testStorageSurvivesCuts(t *testing.T, protocols ...topology.Protocol) {
	for _, p := range protocols {
		t.Run(string(p), func(t *testing.T) {
			w := newWorldOf(t, Config{Spines: 2, Hosts: 3, Protocol: p})
			w.during("calm", func() {})
			before, inSync := w.members()
			if inSync != 3 {
				t.Fatalf("%d members in sync at the beginning", inSync)
			}
			for _, c := range []struct{ do, part, tells string }{
				{"cut", "host-2:spine-1", "link s1 of host host-2 to spine-1 is"},
				{"cut", "host-1:spine-2", "link s2 of host host-1 to spine-2 is"},
				{"silence", "spine-1", "spine spine-1 forwards no traffic"},
				{"silence", "spine-2", "spine spine-2 forwards no traffic"},
				{"drop-data", "spine-1", "spine spine-1 forwards no traffic"},
				{"drop-data", "spine-2", "spine spine-2 forwards no traffic"},
				{"cut", "spine-2", "to spine-2 is"},
			} {
				what := c.do + " " + c.part
				stall := w.during(what, func() { must(t, w.Do(c.do, c.part)) })
				if stall > maxStall {
					t.Errorf("%s: an operation took %v, more than %v", what, stall, maxStall)
				}
				await(t, what+" told by status", func() bool { return strings.Contains(w.problems(), c.tells) })
				w.AwaitFinding("network-path-down", func() { must(t, w.Do("heal", "all")) })
				if revision, inSync := w.members(); revision != before || inSync != 3 {
					t.Errorf("%s: members changed from revision %d to %d, %d in sync", what, before, revision, inSync)
				}
			}
			w.isolated(before)
			w.commands()
			w.killed()
			must(t, check.Linearizable(context.Background(), w.io.History()))
			w.kept()
		})
	}
}

// isolated cuts a host off completely. It must be excluded and later resync, and none of its
// traffic may leak to the other network.
func (w *world) isolated(before uint64) {
	w.t.Helper()
	w.during("cut host-3", func() { must(w.t, w.Do("cut", "host-3")) })
	await(w.t, "the loss of host-3 told by status", func() bool { return strings.Contains(w.problems(), "host host-3 is unreachable on every path") })
	if revision, inSync := w.members(); revision == before || inSync != 2 {
		w.t.Errorf("a host that is cut off: revision %d as before, %d in sync", revision, inSync)
	}
	must(w.t, w.Do("heal", "all"))
	await(w.t, "host-3 in sync again", func() bool { _, n := w.members(); return n == 3 })
	converge(w.t, w.Lab)
	await(w.t, "status well after a host was cut off", func() bool { return w.problems() == "" })
}

// killed kills a host's process and its routing daemon. The new process must take over the network
// state.
func (w *world) killed() {
	w.t.Helper()
	w.during("kill -9 of host-2", func() { must(w.t, w.c.kill(context.Background(), 2)) })
	await(w.t, "host-2 in sync again", func() bool { _, n := w.members(); return n == 3 })
	converge(w.t, w.Lab)
	await(w.t, "status well after a kill", func() bool { return w.problems() == "" })
}

// commands tests the `cairn net` and `cairn route` commands against a real cluster.
func (w *world) commands() {
	w.t.Helper()
	svg := filepath.Join(w.t.TempDir(), "net.svg")
	show := w.cairn("net", "show", "--svg", svg)
	for _, want := range []string{"the storage network is healthy", "SPINE-1", "10.101.1.1/31", "host-2", "in use"} {
		if !strings.Contains(show, want) {
			w.t.Errorf("net show has no %q:\n%s", want, show)
		}
	}
	if b, err := os.ReadFile(svg); err != nil || !strings.Contains(string(b), ">spine-2<") {
		w.t.Errorf("the picture: %v\n%s", err, b)
	}
	w.cairn("route", "add", "--host", "host-2", "10.255.0.99", "via", "10.101.2.0", "dev", "s1")
	if ls := w.cairn("route", "ls", "host-2"); !strings.Contains(ls, "10.255.0.99/32") {
		w.t.Errorf("route ls after route add:\n%s", ls)
	}
	w.cairn("route", "rm", "--host", "host-2", "10.255.0.99")
	if ls := w.cairn("route", "ls", "host-2"); strings.Contains(ls, "10.255.0.99") {
		w.t.Errorf("route ls after route rm:\n%s", ls)
	}
	var last uint64
	for line := range strings.Lines(w.cairn("route", "watch", "--once", "-o", "json", "host-2")) {
		var e struct {
			Seq               uint64
			Node, What, Cause string
		}
		must(w.t, json.Unmarshal([]byte(line), &e))
		if e.Seq <= last || e.Node != "host-2" || e.What == "" {
			w.t.Errorf("event %+v after #%d", e, last)
		}
		last = e.Seq
	}
	if last == 0 {
		w.t.Error("no events")
	}
	for _, bad := range [][]string{{"route", "add", "--host", "host-2", "10.255.0.99", "via", "10.101.2.0", "dev", "nowhere"},
		{"route", "rm", "--host", "host-2", "10.255.0.1"}, {"route", "ls", "host-9"}} {
		if out, err := w.c.Cairn(context.Background(), bad...); err == nil {
			w.t.Errorf("%v was done: %s", bad, out)
		}
	}
}

// kept checks that no packet has leaked from the storage network, and that a leak would be
// detected.
func (w *world) kept() {
	w.t.Helper()
	for h := 1; h <= w.cfg.Hosts; h++ {
		if n, err := w.leaked(fmt.Sprintf("host-%d", h)); err != nil || n != 0 {
			w.t.Errorf("host-%d sent %d packets beside the storage network (%v)", h, n, err)
		}
	}
	must(w.t, w.In("host-1", func() error {
		c, err := net.Dial("udp", "203.0.113.1:9")
		if err != nil {
			return err
		}
		_, err = c.Write([]byte("x"))
		return errors.Join(err, c.Close())
	}))
	if n, err := w.leaked("host-1"); err != nil || n != 1 {
		w.t.Errorf("one packet was sent on purpose, %d counted (%v)", n, err)
	}
}

// maxStall is longer than any failover (1 s on an idle machine) and shorter than a replica's
// exclusion and return.
const maxStall = 5 * time.Second

// kill kills a host's process and restarts it.
func (c *Cluster) kill(ctx context.Context, host int) error {
	ctx, cancel := context.WithTimeout(ctx, startWait)
	defer cancel()
	return errors.Join(c.Daemon(fmt.Sprint("host-", host)).Stop(syscall.SIGKILL), c.Daemons("host").Start(ctx))
}

// leaked returns how many TCP and UDP packets a host has sent outside the storage network.
func (l *Lab) leaked(host string) (packets int, err error) {
	err = l.In(host, func() error {
		out, err := exec.Command("/usr/sbin/nft", "list", "chain", "inet", "lan", "out").CombinedOutput()
		if err != nil {
			return fmt.Errorf("nft on %s: %s: %w", host, strings.TrimSpace(string(out)), err)
		}
		m := counted.FindSubmatch(out)
		if m == nil {
			return status.Errorf(status.Internal, "nft on %s has no counter: %s", host, out)
		}
		packets, err = strconv.Atoi(string(m[1]))
		return err
	})
	return packets, err
}
