package bird

import (
	"errors"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/retry"
	"github.com/cairnstore/cairn/netplane/topology"
	"github.com/cairnstore/cairn/proto/status"
)

// testNamespace is a private network namespace with one link. It disappears when its descriptor is
// closed.
type testNamespace struct {
	t  *testing.T
	fd netns.NsHandle
	nl *netlink.Handle
}

func newTestNamespace(t *testing.T) *testNamespace {
	t.Helper()
	testenv.Root(t)
	p := &testNamespace{t: t}
	in, err := linux.NewThread(func() (err error) {
		if p.fd, err = netns.New(); err == nil {
			p.nl, err = netlink.NewHandle(unix.NETLINK_ROUTE)
		}
		return err
	})
	check(t, err)
	in.Close()
	t.Cleanup(func() { p.nl.Close(); check(t, p.fd.Close()) })
	check(t, p.nl.LinkAdd(&netlink.Veth{Name: "s1", PeerName: "far"}))
	for _, name := range []string{"lo", "s1", "far"} {
		l, err := p.nl.LinkByName(name)
		check(t, err)
		check(t, p.nl.LinkSetUp(l))
		if name == "s1" {
			a, err := netlink.ParseAddr("10.101.1.1/31")
			check(t, err)
			check(t, p.nl.AddrAdd(l, a))
		}
	}
	return p
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func (p *testNamespace) start(dir string, top topology.Topology) (*Daemon, error) {
	p.t.Helper()
	needBIRD(p.t)
	return Start(Config{Dir: dir, Topology: top, Node: "host-1", NamespaceFD: int(p.fd), Retries: retry.NewSet(nil)})
}

// stale adds a route like one that a killed BIRD leaves.
func (p *testNamespace) stale() {
	l, err := p.nl.LinkByName("s1")
	check(p.t, err)
	check(p.t, p.nl.RouteReplace(&netlink.Route{LinkIndex: l.Attrs().Index, Dst: &net.IPNet{IP: net.IPv4(10, 255, 0, 77), Mask: net.CIDRMask(32, 32)},
		Protocol: KernelProtocol, Priority: KernelMetric, Scope: unix.RT_SCOPE_LINK}))
}

func (p *testNamespace) routes() int {
	rs, err := p.nl.RouteListFiltered(netlink.FAMILY_ALL, &netlink.Route{Protocol: KernelProtocol}, netlink.RT_FILTER_PROTOCOL)
	check(p.t, err)
	return len(rs)
}

func await(t *testing.T, what string, ok func() bool) time.Duration {
	t.Helper()
	began := time.Now()
	tick := time.NewTicker(5 * time.Millisecond)
	defer tick.Stop()
	for !ok() {
		if time.Since(began) > 20*time.Second {
			t.Fatalf("%s did not happen", what)
		}
		<-tick.C
	}
	return time.Since(began)
}

func TestStartFailsWithoutBinary(t *testing.T) {
	_, err := Start(Config{Dir: t.TempDir(), Topology: fabric(topology.BGP), Node: "host-1", Binary: "/nowhere/bird"})
	if !errors.Is(err, status.Unavailable) || !strings.Contains(err.Error(), "bird2") {
		t.Errorf("got %v", err)
	}
}

// An invalid topology starts nothing, leaves no file and holds no lock.
func TestInvalidTopologyChangesNothing(t *testing.T) {
	p, dir := newTestNamespace(t), t.TempDir()
	bad := fabric(topology.BGP)
	bad.Cables[0].Ends[0].Host = ip("10.255.0.9")
	if _, err := p.start(dir, bad); !errors.Is(err, status.Invalid) || !strings.HasPrefix(err.Error(), "cable[0].end") {
		t.Fatalf("got %v", err)
	}
	if left, err := filepath.Glob(dir + "/*"); err != nil || len(left) > 0 {
		t.Errorf("left %v, %v", left, err)
	}
	d, err := p.start(dir, fabric(topology.BGP))
	check(t, err)
	if err := d.Apply(bad); !errors.Is(err, status.Invalid) {
		t.Errorf("applied: %v", err)
	}
	if st, err := d.Status(); err != nil || st.Restarts != 0 || len(st.Sessions) == 0 {
		t.Errorf("after a refused change: %+v, %v", st, err)
	}
	if routes, err := d.command("show route"); err != nil || !strings.Contains(routes, "/") {
		t.Errorf("routes after a refused change: %q, %v", routes, err)
	}
	check(t, d.Close())
}

// A killed BIRD's leftovers are removed when the next one runs, and Close removes the current
// one's.
func TestDaemonRemovesStaleRoutesAndSocket(t *testing.T) {
	p, dir := newTestNamespace(t), t.TempDir()
	sock, err := net.Listen("unix", filepath.Join(dir, "bird.ctl"))
	check(t, err)
	sock.(*net.UnixListener).SetUnlinkOnClose(false)
	check(t, sock.Close())
	p.stale()
	d, err := p.start(dir, fabric(topology.BGP))
	check(t, err)
	await(t, "the stale route goes", func() bool { return p.routes() == 0 })
	p.stale()
	check(t, d.Close())
	if n := p.routes(); n != 0 {
		t.Errorf("%d routes left after the end", n)
	}
	if _, err := os.Stat(filepath.Join(dir, "bird.ctl")); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("the socket is left: %v", err)
	}
	check(t, d.Close()) // a second Close does nothing
}

// A BIRD that dies, hangs or loses its socket is restarted. A second daemon is rejected throughout.
func TestDaemonRestartsFailedBIRD(t *testing.T) {
	p, dir := newTestNamespace(t), t.TempDir()
	d, err := p.start(dir, fabric(topology.BGP))
	check(t, err)
	defer func() { check(t, d.Close()) }()
	for i, hurt := range []func(pid int) error{
		func(pid int) error { return syscall.Kill(pid, syscall.SIGKILL) },
		func(pid int) error { return syscall.Kill(pid, syscall.SIGSTOP) },
		func(int) error { return os.Remove(filepath.Join(dir, "bird.ctl")) },
	} {
		st, err := d.Status()
		check(t, err)
		check(t, hurt(st.Pid))
		took := await(t, "a restart", func() bool { now, _ := d.Status(); return now.Restarts == i+1 })
		t.Logf("case %d noticed in %v", i, took)
		await(t, "a new BIRD", func() bool {
			now, err := d.Status()
			return err == nil && now.Pid != 0 && now.Pid != st.Pid && now.Why != "" && len(now.Sessions) > 0
		})
		if _, err := p.start(t.TempDir(), fabric(topology.BGP)); !errors.Is(err, status.Held) {
			t.Errorf("a second one: %v", err)
		}
		if listed := d.cfg.Retries.Failures(); len(listed) != 1 {
			t.Errorf("the restart is reported as %v", listed)
		}
	}
}

// TestDaemonDetectsHangWithinASecond checks the bound of which the test above shows one case.
func TestDaemonDetectsHangWithinASecond(t *testing.T) {
	if watchEvery+answerIn > time.Second {
		t.Errorf("a wedged BIRD is noticed after %v", watchEvery+answerIn)
	}
}

// A changed topology is applied without disturbing the unchanged sessions.
func TestApplyKeepsUnchangedSessions(t *testing.T) {
	p := newTestNamespace(t)
	top := fabric(topology.BGP)
	top.Cables[0].Key = ""
	d, err := p.start(t.TempDir(), top)
	check(t, err)
	defer func() { check(t, d.Close()) }()
	before, err := d.Status()
	check(t, err)
	grown := fabric(topology.BGP)
	grown.Cables[0].Key = ""
	grown.Nodes = append(grown.Nodes, topology.Node{Name: "spine-2", Spine: true, ASN: 4200001002, Addrs: []netip.Addr{ip("10.255.1.2")}})
	grown.Cables = append(grown.Cables, topology.Cable{Host: "host-1", HostLink: "s2", Spine: "spine-2", SpineLink: "h1", Ends: []topology.End{{Host: ip("10.102.1.1"), Spine: ip("10.102.1.0")}}})
	// BIRD converts a session's start from its monotonic clock at each query, so the result jitters. A
	// restart would move it by the whole pause.
	const pause = 200 * time.Millisecond
	time.Sleep(pause)
	check(t, d.Apply(grown))
	after, err := d.Status()
	check(t, err)
	if after.Pid != before.Pid || len(after.Sessions) != len(before.Sessions)+1 {
		t.Errorf("sessions %+v, then %+v", before.Sessions, after.Sessions)
	}
	for _, s := range before.Sessions {
		for _, n := range after.Sessions {
			was, err := time.Parse(time.TimeOnly, s.Since)
			check(t, err)
			is, err := time.Parse(time.TimeOnly, n.Since)
			if check(t, err); n.Name == s.Name && is.Sub(was).Abs() > pause/2 {
				t.Errorf("session %+v became %+v", s, n)
			}
		}
	}
}

func TestCheckMD5FollowsKernelSupport(t *testing.T) {
	ok, err := canMD5()
	check(t, err)
	top, err := fabric(topology.BGP).Normal()
	check(t, err)
	if err := checkMD5(top, "host-1"); (err == nil) != ok || err != nil && !errors.Is(err, status.Unsupported) {
		t.Errorf("the kernel signs: %v; the check says %v", ok, err)
	}
	if err := checkMD5(top, "host-2"); err != nil {
		t.Errorf("host-2 has no key: %v", err)
	}
}

// Only one netplane runs in a network namespace.
func TestNamespaceLock(t *testing.T) {
	p := newTestNamespace(t)
	in := func(f func() error) error {
		th, err := linux.NewThread(func() error { return unix.Setns(int(p.fd), unix.CLONE_NEWNET) })
		check(t, err)
		defer th.Close()
		return th.Do(f)
	}
	take := func() (o *namespaceLock, err error) {
		err = in(func() error { o, err = lockNamespace(); return err })
		return o, err
	}
	first, err := take()
	check(t, err)
	if _, err := take(); !errors.Is(err, status.Held) {
		t.Errorf("a second one: %v", err)
	}
	check(t, first.Close())
	next, err := take()
	check(t, err)
	check(t, next.Close())
}
