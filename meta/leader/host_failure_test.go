package leader_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/meta/leader"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/placement/driver"
	"github.com/cairnstore/cairn/proto/pb"
)

// cluster is a state, a log that is applied at once, and a leader, in virtual time.
type cluster struct {
	t    *testing.T
	kv   *state.Mem
	now  time.Duration
	seq  uint64
	term *leader.Term
}

func (c *cluster) Read(f func(kv state.KV)) error { f(c.kv); return nil }

func (c *cluster) Commit(cmd *pb.Command) (*pb.Result, error) {
	cmd.TimeUnixNs, cmd.ClockNs = int64(c.now), int64(c.now)
	return state.Apply(c.kv, cmd), nil
}

func (c *cluster) do(cmd *pb.Command) *pb.Result {
	c.t.Helper()
	c.seq++
	cmd.Session, cmd.Seq = "admin", c.seq
	res, err := c.Commit(cmd)
	if err != nil || res.Status != 0 {
		c.t.Fatal(res, err)
	}
	return res
}

func (c *cluster) elect(session string) {
	c.term = leader.New(leader.Config{Since: c.now, Session: session, State: c, Log: c, Placer: driver.New(), Today: func(now time.Duration) int64 { return int64(now) }})
}

// run advances the time while the given hosts send heartbeats.
func (c *cluster) run(d time.Duration, hosts ...string) {
	c.t.Helper()
	for end := c.now + d; c.now < end; c.now += time.Second {
		for _, h := range hosts {
			if _, err := c.term.Renew(&pb.RenewRequest{Host: h}, c.now); err != nil {
				c.t.Fatal(err)
			}
		}
		for _, step := range []func(time.Duration) error{c.term.Failover, c.term.Queue, c.term.Rebalance, c.term.MoreCopies, c.term.SaveMarks, c.term.Warn} {
			if err := step(c.now); err != nil {
				c.t.Fatal(err)
			}
		}
	}
}

// A host dies. Its failure is logged once, even across an election. After the grace period its VM
// moves to another host, and when the host returns it is told that the VM is no longer its own.
func TestHostFailureAndReturn(t *testing.T) {
	c := &cluster{t: t, kv: state.NewMem(), now: time.Hour}
	if _, err := c.Commit(&pb.Command{Session: "admin", Op: &pb.Command_OpenSession{OpenSession: &pb.OpenSession{}}}); err != nil {
		t.Fatal(err)
	}
	if _, err := c.Commit(&pb.Command{Op: &pb.Command_Housekeeping{Housekeeping: &pb.Housekeeping{Format: state.Format}}}); err != nil {
		t.Fatal(err)
	}
	c.do(&pb.Command{Op: &pb.Command_SetPlacement{SetPlacement: &pb.SetPlacement{Placement: &pb.Placement{RestartMs: 30_000}}}})
	for _, h := range []string{"a", "b", "c"} {
		c.do(&pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: &pb.Host{Name: h, Cpus: 4, MemoryBytes: 1 << 30}}}})
	}
	vm := c.do(&pb.Command{Op: &pb.Command_PutVm{PutVm: &pb.PutVM{Create: true, Vm: &pb.VM{Name: "web", Cpus: 1, MemoryBytes: 1 << 20, Desired: "stopped"}}}}).Vm
	c.do(&pb.Command{Op: &pb.Command_BindVm{BindVm: &pb.BindVM{Vm: "web", Revision: vm.Revision, Host: "a", Desired: "running"}}})
	c.elect("first")
	c.run(10*time.Second, "a", "b", "c")

	c.run(25*time.Second, "b", "c")
	if at := state.VMByName(c.kv, "web").Host; at != "a" {
		t.Errorf("within the grace time the VM is on host %q", at)
	}
	c.elect("second") // the new leader counts from now
	c.run(29*time.Second, "b", "c")
	if at := state.VMByName(c.kv, "web").Host; at != "a" {
		t.Errorf("a new leader sends the VM to host %q at once", at)
	}
	c.run(5*time.Second, "b", "c")
	if vm := state.VMByName(c.kv, "web"); vm.Host != "b" && vm.Host != "c" || vm.Queue.Step != state.StepStarting {
		t.Errorf("after the grace time the VM is %v", vm)
	}

	rep, err := c.term.Renew(&pb.RenewRequest{Host: "a", Machines: []string{"web"}}, c.now)
	if err != nil || !slices.Equal(rep.NotHere, []string{"web"}) {
		t.Errorf("the host that is back is told %v (%v)", rep, err)
	}
	c.run(2*time.Second, "a", "b", "c")
	var told []string
	for _, e := range state.Events(c.kv, 0, state.KeptEvents) {
		if strings.HasPrefix(e.What, "host a ") && e.Who == leader.Name {
			told = append(told, strings.SplitN(e.What, ":", 2)[0])
		}
	}
	if want := []string{"host a does not answer", "host a answers again"}; !slices.Equal(told, want) {
		t.Errorf("the event log says %q, want %q", told, want)
	}
}

func TestJoinIsNotAnOutage(t *testing.T) {
	r := newHealthRig(t)
	up := []string{"a", "b", "c", "d", "e", "f"}
	r.run(time.Minute, up...)
	for _, name := range []string{"slow", "dead"} {
		r.do(&pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: &pb.Host{Name: name}}}})
	}
	wantOutages := func(want string) {
		t.Helper()
		got := ""
		for _, e := range state.Events(r.kv, 0, 0) {
			got += e.Noticed.GetSilentHost()
		}
		if got != want {
			t.Fatalf("outages of %q, want %q", got, want)
		}
	}
	r.run(20*time.Second, up...)
	r.run(time.Second, append(up, "slow")...)
	wantOutages("")
	r.run(20*time.Second, up...)
	wantOutages("slow")
	r.run(2*time.Minute, up...)
	wantOutages("slow" + "dead")
}
