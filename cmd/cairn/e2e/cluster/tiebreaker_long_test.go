package cluster_test

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cairnstore/cairn/chaos/check"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/chaos/rig/traffic"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

const tiebreaker = 3 // the machine's number

func twoHostsAndTiebreaker(t *testing.T, program string) *triangle {
	tr := newTriangle(t, program, "--machines", "10.0.0.1,10.0.0.2", "--tiebreaker", "10.0.0.3")
	tr.awaitHealthy()
	return tr
}

func (tr *triangle) awaitHealthy() {
	tr.t.Helper()
	tr.await(tiebreaker, "status", regexp.MustCompile(`(?s)^healthy\n\n.* tiebreaker +follower .*\nhost-1 +up .*\nhost-2 +up `).MatchString)
}

// awaitLeader waits until machine n sees one of the given machines lead, and returns it.
func (tr *triangle) awaitLeader(n int, among ...int) (leader int) {
	tr.t.Helper()
	tr.await(n, "meta ls", func(out string) bool {
		return slices.ContainsFunc(among, func(m int) bool {
			leader = m
			return regexp.MustCompile(fmt.Sprintf(`meta-%d .* leader `, m)).MatchString(out)
		})
	})
	return leader
}

// movingLoad is verified I/O that follows its volume from host to host.
type movingLoad struct {
	traffic.Verified
	uri atomic.Value
}

func startMovingLoad(t *testing.T, uri string) *movingLoad {
	l := &movingLoad{}
	l.uri.Store(uri)
	load := check.NewLoad(check.Config{Seed: 1, Blocks: 1024, Depth: 2, Rate: 100,
		Dial: func(ctx context.Context) (check.Device, error) { return check.NBD(l.uri.Load().(string), nil)(ctx) }})
	l.Verified = traffic.StartVerified(t.Context(), load)
	t.Cleanup(func() {
		if err := l.Stop(); err != nil {
			t.Error(err)
		}
	})
	l.awaitProgress(t)
	return l
}

func (l *movingLoad) awaitProgress(t *testing.T) {
	t.Helper()
	goal := traffic.Completed(l.Load) + 100
	testkit.Until(t, "I/O continues", func() bool { return traffic.Completed(l.Load) >= goal })
}

// Each machine and each link fails while both hosts serve verified I/O. The hosts are told apart by
// their roles, because it matters which of them leads.
func TestLongTiebreakerSurvivesEachMachineAndLink(t *testing.T) {
	testenv.Long(t)
	for _, failure := range []string{"leader", "follower", "tiebreaker", "leader-follower", "leader-tiebreaker", "follower-tiebreaker"} {
		t.Run(failure, func(t *testing.T) { surviveWithTiebreaker(t, failure) })
	}
}

func surviveWithTiebreaker(t *testing.T, failure string) {
	tr := twoHostsAndTiebreaker(t, testkit.Binary(t))
	loads := map[int]*movingLoad{}
	for n := 1; n <= 2; n++ {
		if r := tr.cairn(n, "volume create v%d --size 64M", n); !strings.HasSuffix(r.Err, "2 replicas, one per host") {
			t.Fatal(r.Err)
		}
		loads[n] = startMovingLoad(t, tr.attach(n, fmt.Sprint("v", n), ""))
	}
	tr.awaitHealthy()
	leader := tr.awaitLeader(1, 1, 2)
	machine := map[string]int{"leader": leader, "follower": 3 - leader, "tiebreaker": tiebreaker}
	lost := machine[failure] // 0 for a link
	if a, b, isLink := strings.Cut(failure, "-"); isLink {
		tr.cut(machine[a], machine[b])
	} else {
		tr.lose(lost)
	}
	if l := loads[lost]; l != nil {
		l.uri.Store(tr.attach(3-lost, fmt.Sprint("v", lost), "--takeover --force"))
	}
	hosts := slices.DeleteFunc([]int{1, 2}, func(n int) bool { return n == lost })
	for _, n := range hosts { // each can still attach and allocate, which needs the metadata
		tr.ok(n, "volume create new%d --size 64M", n)
		testkit.Tool(t, "qemu-io", "-f", "raw", tr.attach(n, fmt.Sprint("new", n), ""), "-c", "write -P 7 0 64k", "-c", "flush")
	}
	for _, l := range loads {
		l.awaitProgress(t)
	}
	if failure == "leader-follower" {
		tr.await(1, "status", regexp.MustCompile("the tiebreaker meta-3 leads").MatchString)
	} else {
		tr.awaitLeader(hosts[0], hosts...)
	}

	if tr.reconnect(); lost != 0 {
		tr.boot(lost)
	}
	tr.awaitHealthy()
	for n, l := range loads {
		l.awaitProgress(t)
		stopErr := l.Stop()
		t.Logf("longest request of v%d: %v", n, l.History().Longest(0, l.History().NowNs()))
		if n != lost && l.Stats().Reconnects > 0 {
			t.Errorf("the client on host %d was disconnected", n)
		}
		for host := 1; host <= 2; host++ { // each reads its own replica
			l.uri.Store(tr.attach(host, fmt.Sprint("v", n), "--hand-over --force"))
			_, err := l.ReadAll(t.Context())
			if err := errors.Join(stopErr, err, check.Linearizable(t.Context(), l.History())); err != nil {
				t.Fatalf("v%d on host %d: %v", n, host, err)
			}
		}
	}
}

// The limit of two replicas: host 1 has missed writes, so it serves a volume only after host 2 has
// returned, or after an administrator has accepted the loss.
func TestLongTiebreakerNeverServesAnOutdatedReplica(t *testing.T) {
	testenv.Long(t)
	tr := twoHostsAndTiebreaker(t, testkit.Binary(t))
	io := func(n int, volume, command string) {
		t.Helper()
		testkit.Tool(t, "qemu-io", "-f", "raw", tr.attach(n, volume, ""), "-c", command, "-c", "flush")
	}
	volumes := []string{"waits", "recovered"}
	for _, v := range volumes {
		tr.ok(2, "volume create %s --size 64M", v)
		io(2, v, "write -P 1 0 64k")
	}
	tr.awaitHealthy()
	store := regexp.MustCompile(`host-2 +up +(\w+)`).FindStringSubmatch(tr.ok(2, "status"))[1]
	tr.lose(1)
	for _, v := range volumes {
		io(2, v, "write -P 2 0 64k")
	}
	tr.lose(2)
	tr.reconnect()
	tr.boot(1)
	tr.awaitLeader(1, 1)
	tr.await(1, "volume show waits", regexp.MustCompile(`health +unavailable`).MatchString)
	if r := tr.cairn(1, "volume attach waits --host host-1 --takeover --force"); r.Status == 0 {
		t.Fatal("the outdated replica was attached")
	}

	if r := tr.cairn(1, "volume detach recovered --force"); r.Status == 0 || !strings.Contains(r.Err, "is detached, but its replicas may still accept writes") {
		t.Fatalf("a detach that cannot fence host 2: %+v", r)
	}
	report := tr.cairn(1, "volume recover recovered --without %s", store)
	accept := regexp.MustCompile(`--accept \w+`).FindString(report.Out + report.Err)
	tr.ok(1, "volume recover recovered --without %s %s", store, accept)
	io(1, "recovered", "read -P 1 0 64k")
	tr.ok(1, "volume trust recovered")

	tr.boot(2)
	tr.await(1, "status", regexp.MustCompile("cairn volume recover recovered --discard-diverged").MatchString)
	tr.ok(1, "volume recover recovered --discard-diverged")
	tr.awaitHealthy()
	tr.attach(1, "waits", "--hand-over --force")
	io(1, "waits", "read -P 2 0 64k")
	tr.attach(2, "recovered", "--hand-over --force")
	io(2, "recovered", "read -P 1 0 64k")
}

// upgrade runs `cairn upgrade` on a machine, and calls install for each machine that it changes.
func (tr *triangle) upgrade(on int, install func(n int)) (said string) {
	asked, ask, err := os.Pipe()
	answered, answer, err2 := os.Pipe()
	var log strings.Builder
	cmd := exec.CommandContext(tr.t.Context(), "nsenter", tr.on(on, testkit.Binary(tr.t), "upgrade", "--meta", fmt.Sprintf("10.0.0.%d:7100", on),
		"--timeout", "1m", "--backup-dir", "/var/lib", "--exec", testkit.InstallCurrent)...)
	cmd.Stderr, cmd.ExtraFiles = &log, []*os.File{ask, answered}
	if err := errors.Join(err, err2, cmd.Start(), ask.Close()); err != nil {
		tr.t.Fatal(err)
	}
	for lines := bufio.NewScanner(asked); lines.Scan(); {
		var n int
		if _, err := fmt.Sscanf(lines.Text(), "current 10.0.0.%d", &n); err != nil {
			tr.t.Fatal(err)
		}
		install(n)
		fmt.Fprintln(answer, 0)
	}
	if err := errors.Join(cmd.Wait(), asked.Close(), answered.Close(), answer.Close()); err != nil {
		tr.t.Fatalf("cairn upgrade: %v:\n%s", err, &log)
	}
	return log.String()
}

// The leadership goes to the other host. The tiebreaker might hand it back just before the restart.
func TestLongTiebreakerUpgrade(t *testing.T) {
	testenv.Long(t)
	tr := twoHostsAndTiebreaker(t, testkit.Relabeled(t))
	var loads []*movingLoad
	for n := 1; n <= 2; n++ {
		tr.ok(n, "volume create v%d --size 64M", n)
		loads = append(loads, startMovingLoad(t, tr.attach(n, fmt.Sprint("v", n), "")))
	}
	leader := tr.awaitLeader(1, 1, 2)
	tr.program = testkit.Binary(t)
	var order []int
	said := tr.upgrade(leader, func(n int) {
		if now := tr.awaitLeader(n, 1, 2, tiebreaker); now == n || now == tiebreaker {
			t.Errorf("machine %d restarts while machine %d leads", n, now)
		}
		order = append(order, n)
		tr.restart(n)
	})
	if len(order) != 3 || order[2] != leader || !strings.Contains(said, fmt.Sprint("leadership to meta-", 3-leader)) {
		t.Errorf("machine %d led, and the order was %v:\n%s", leader, order, said)
	}
	tr.awaitHealthy()
	for _, l := range loads {
		l.awaitProgress(t)
		stopErr := l.Stop()
		_, err := l.ReadAll(t.Context())
		if err := errors.Join(stopErr, err, check.Linearizable(t.Context(), l.History())); err != nil {
			t.Fatal(err)
		}
	}
}

// A VM fails over when its machine, which also leads, is cut off from both others.
func TestLongTiebreakerVMFailover(t *testing.T) {
	testenv.Long(t)
	testkit.NeedQEMU(t)
	tr := twoHostsAndTiebreaker(t, testkit.Binary(t))
	runsOn := func(n int) (vm vmops.VM) {
		t.Helper()
		tr.await(tiebreaker, "vm show web -o json", func(out string) bool {
			if out != "" {
				vm = testkit.Decode[vmops.VM](t, out)
			}
			return vm.State == "running" && vm.Step == "" && vm.Host == fmt.Sprint("host-", n) && vm.Pid > 0
		})
		if p, err := os.FindProcess(int(vm.Pid)); err == nil {
			t.Cleanup(func() { _ = p.Kill() }) // it may have ended
		}
		return vm
	}
	from := tr.awaitLeader(1, 1, 2)
	to := 3 - from
	tr.ok(from, "volume create v --size 64M")
	testkit.Tool(t, "qemu-io", "-f", "raw", tr.attach(from, "v", ""), "-c", "write -P 7 1M 64k", "-c", "flush")
	tr.ok(from, "volume detach v")
	tr.ok(from, "vm create web --volume v --memory 64M")
	tr.ok(from, "vm start web --host host-%d", from)
	first := runsOn(from)

	tr.cut(from, to)
	tr.cut(from, tiebreaker)
	second := runsOn(to)
	if stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", first.Pid)); err == nil && testkit.IsAlive(first.Pid) && !strings.Contains(string(stat), ") T ") {
		t.Errorf("the old guest is not frozen: %s", stat)
	}
	testkit.Tool(t, "qemu-io", "-f", "raw", tr.attach(to, "v", ""), "-c", "read -P 7 1M 64k")

	tr.reconnect()
	testkit.Until(t, "the old QEMU ended", func() bool { return !testkit.IsAlive(first.Pid) })
	tr.awaitHealthy()
	if now := runsOn(to); now.Pid != second.Pid {
		t.Errorf("the VM was restarted again: %+v", now)
	}
	tr.ok(to, "vm stop web --force")
}
