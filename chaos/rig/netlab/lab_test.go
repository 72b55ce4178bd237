package netlab

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/netplane/agent"
	"github.com/cairnstore/cairn/netplane/bird"
	"github.com/cairnstore/cairn/netplane/topology"
)

const patience = 30 * time.Second

// requireLab skips the test unless this machine can run a lab.
func requireLab(t *testing.T) {
	t.Helper()
	testenv.Root(t)
	testenv.Programs(t, "/usr/sbin/bird", "/usr/sbin/nft")
}

func newLab(t *testing.T, p topology.Protocol, spines, hosts int) *Lab {
	t.Helper()
	requireLab(t)
	l, err := New(Config{Dir: t.TempDir(), Spines: spines, Hosts: hosts, Protocol: p})
	must(t, err)
	t.Cleanup(func() { must(t, l.Close()) })
	converge(t, l)
	return l
}

func converge(t *testing.T, l *Lab) {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	took, err := l.Converged(ctx)
	if err != nil {
		for _, n := range l.Topology.Nodes {
			if l.agent(n.Name) == nil {
				continue
			}
			rep, rerr := l.agent(n.Name).Report()
			t.Logf("%+v %v", rep, rerr)
		}
		t.Fatal(err)
	}
	t.Logf("converged in %v", took)
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// await polls until ok returns true.
func await(t *testing.T, what string, ok func() bool) {
	t.Helper()
	must(t, machines.Wait{Every: 20 * time.Millisecond, Timeout: patience}.UntilTrue(t.Context(), what, ok))
}

// Every protocol finds all paths, and after each cut and healing finds them
// again without a broken TCP connection.
func TestRoutingRecoversFromCuts(t *testing.T) {
	for _, p := range []topology.Protocol{topology.BGP, topology.RIP, topology.OSPF} {
		t.Run(string(p), func(t *testing.T) {
			l := newLab(t, p, 2, 3)
			probe, err := l.Probe(1, 2, 4, 2)
			must(t, err)
			cut := func(name string, down, heal func() error) {
				probe.Take()
				must(t, down())
				await(t, name+" noticed", func() bool {
					hops, err := l.Hops("host-1")
					must(t, err)
					return hops[netip.PrefixFrom(Stable(2), 32)] == 1
				})
				must(t, heal())
				converge(t, l)
				t.Logf("%s: %+v", name, probe.Take())
			}
			cut("link down", func() error { return l.LinkDown(2, 1) }, func() error { return l.LinkUp(2, 1) })
			cut("silent spine", func() error { return l.Silence(2) }, func() error { return l.Heal(2) })
			if _, err := probe.Stop(); err != nil {
				t.Error(err)
			}
		})
	}
}

// A link that returns before OSPF may advertise its loss is used again, however short the outage.
// Whether BIRD misses it depends on timing, so several labs try.
func TestShortCutHealsUnderOSPF(t *testing.T) {
	var wg sync.WaitGroup
	for n := range testenv.Rounds(t, 2, 8) {
		wg.Go(func() {
			t.Run(fmt.Sprint(n), func(t *testing.T) {
				l := newLab(t, topology.OSPF, 2, 3)
				must(t, l.LinkDown(2, 1))
				await(t, "the cut is noticed", func() bool {
					hops, err := l.Hops("host-1")
					must(t, err)
					return hops[netip.PrefixFrom(Stable(2), 32)] == 1
				})
				must(t, l.LinkUp(2, 1))
				converge(t, l)
			})
		})
	}
	wg.Wait()
}

// A dead or hung BIRD is restarted automatically, and its routes return.
func TestBIRDIsRestarted(t *testing.T) {
	l := newLab(t, topology.BGP, 2, 2)
	for i, sig := range []syscall.Signal{syscall.SIGKILL, syscall.SIGSTOP} {
		st, err := l.agent("host-1").Report()
		must(t, err)
		must(t, syscall.Kill(st.BIRD.Pid, sig))
		await(t, fmt.Sprintf("a new BIRD after %v", sig), func() bool {
			now, err := l.agent("host-1").Report()
			return err == nil && now.BIRD.Pid != 0 && now.BIRD.Pid != st.BIRD.Pid && now.BIRD.Restarts == i+1
		})
		converge(t, l)
	}
}

// lies makes a host's BIRD announce a default route, another host's address and an unassigned
// address.
const lies = `
protocol static lies4 { ipv4 { preference 300; }; route 0.0.0.0/0 unreachable; route 10.255.0.2/32 unreachable; route 10.255.0.77/32 unreachable; }
protocol static lies6 { ipv6 { preference 300; }; route ::/0 unreachable; route fd00:ca1f::2/128 unreachable; route fd00:ca1f::77/128 unreachable; }
`

// With any protocol, a host's bogus announcements change no other host's routes. Its own address is
// still accepted, which shows that its announcements arrive.
func TestBogusRoutesAreFiltered(t *testing.T) {
	for _, p := range []topology.Protocol{topology.BGP, topology.RIP, topology.OSPF} {
		t.Run(string(p), func(t *testing.T) {
			l := newLab(t, p, 2, 3)
			before, err := l.routeTexts("host-1")
			must(t, err)
			n := l.nodes["host-3"]
			must(t, n.agent.Close())
			n.agent = nil
			await(t, "the honest host gone", func() bool {
				hops, err := l.Hops("host-1")
				must(t, err)
				return hops[netip.PrefixFrom(Stable(3), 32)] == 0
			})
			text, err := bird.Configuration(l.Topology, "host-3")
			must(t, err)
			for _, f := range []string{"4", "6"} {
				honest := "filter announce" + f + " { if source = RTS_STATIC then accept; reject; }"
				if !strings.Contains(text, honest) {
					t.Fatalf("no such filter in\n%s", text)
				}
				text = strings.Replace(text, honest, "filter announce"+f+" { accept; }", 1)
			}
			dir := t.TempDir()
			must(t, os.WriteFile(dir+"/bird.conf", []byte(text+lies), 0o600))
			liar := exec.Command("/usr/sbin/bird", "-f", "-c", dir+"/bird.conf", "-s", dir+"/bird.ctl")
			liar.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
			must(t, l.In("host-3", liar.Start))
			defer func() {
				must(t, liar.Process.Kill())
				_ = liar.Wait() // killed
			}()
			await(t, "the liar is heard", func() bool {
				hops, err := l.Hops("host-1")
				must(t, err)
				return hops[netip.PrefixFrom(Stable(3), 32)] == 2 && hops[netip.MustParsePrefix("fd00:ca1f::3/128")] == 2
			})
			after, err := l.routeTexts("host-1")
			must(t, err)
			if !slices.Equal(before, after) {
				t.Errorf("host-1's routes were\n%s\nand are\n%s", strings.Join(before, "\n"), strings.Join(after, "\n"))
			}
			probe, err := l.Probe(1, 2, 1, 1)
			must(t, err)
			if lost := probe.Lost(); lost != 0 {
				t.Errorf("%d packets to the host whose address was claimed are lost", lost)
			}
			if _, err := probe.Stop(); err != nil {
				t.Error(err)
			}
		})
	}
}

// routeTexts returns the routes that BIRD installed in a node's kernel, including default routes.
func (l *Lab) routeTexts(node string) (out []string, err error) {
	rs, err := l.nodes[node].routesOf(bird.KernelProtocol)
	for _, r := range rs {
		hops := []string{r.Gw.String()}
		for _, h := range r.MultiPath {
			hops = append(hops, h.Gw.String())
		}
		slices.Sort(hops)
		out = append(out, fmt.Sprintf("%v by %v", r.Dst, hops))
	}
	slices.Sort(out)
	return out, err
}

// A second routing daemon in one namespace is refused, and changes nothing.
func TestSecondAgentIsRefused(t *testing.T) {
	l := newLab(t, topology.BGP, 1, 2)
	_, err := agent.Start(agent.Config{Dir: t.TempDir(), Topology: l.Topology, Node: "host-1", NamespaceFD: int(l.nodes["host-1"].fd)})
	if err == nil {
		t.Fatal("a second one started")
	}
	t.Log(err)
	converge(t, l)
}

// A link with the wrong secret gets no session, and the other sessions stay up.
func TestWrongSecretAffectsOnlyItsLink(t *testing.T) {
	l := newLab(t, topology.BGP, 2, 2)
	wrong := l.Topology
	wrong.Cables = append([]topology.Cable(nil), wrong.Cables...)
	wrong.Cables[0].Key = "another" // host-1 to spine-1
	must(t, l.agent("host-1").Apply(wrong))
	await(t, "one path is left", func() bool {
		hops, err := l.Hops("host-1")
		must(t, err)
		return hops[netip.PrefixFrom(Stable(2), 32)] == 1
	})
	must(t, l.agent("host-1").Apply(l.Topology))
	converge(t, l)
}

// agent returns a node's network agent, or nil for a host of a bare lab.
func (l *Lab) agent(name string) *agent.Agent { return l.nodes[name].agent }
