// This file checks the quality of the scheduler's decisions on synthetic traces.

package place

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/placement"
)

// figureHosts is the cluster size in these tests. `cairn place simulate all` shows results for 100,
// 1,000 and 10,000 hosts.
const figureHosts = 400

func replayed(t *testing.T, trace string, hosts int, p placement.Policy) *Result {
	t.Helper()
	tr, err := Synthetic(trace, hosts, 1)
	if err != nil {
		t.Fatal(err)
	}
	r, err := Replay(tr, Config{Policy: p, Sample: placement.SampleHosts, Seed: 1})
	if err != nil {
		t.Fatal(err)
	}
	t.Log(r)
	return r
}

// The min and balanced policies use at most 2 % more hosts than the lower bound, and accept VMs
// until 98 % of the scarcer resource is allocated.
func TestPackingIsNearTheBound(t *testing.T) {
	for _, p := range []placement.Policy{placement.BestFit, placement.Balanced} {
		r := replayed(t, "arrivals", figureHosts, p)
		if used := float64(r.HostsUsed) / float64(r.Bound); used > 1.02 {
			t.Errorf("%s uses %.3f × the bound", p, used)
		}
		if r.FirstRefusal < 0.98 {
			t.Errorf("%s refuses first at a load of %.3f", p, r.FirstRefusal)
		}
	}
	r := replayed(t, "fill-0.90", figureHosts, placement.BestFit)
	if used := float64(r.HostsUsed) / float64(r.Bound); used > 1.03 { // two spare hosts count for more in a partly filled cluster
		t.Errorf("a fleet filled to 90 %% uses %.3f × the bound", used)
	}
}

func TestChurnRefusesNearlyNothing(t *testing.T) {
	for _, p := range placement.Policies {
		if r := replayed(t, "churn-0.95", figureHosts, p); float64(r.Refused) > 0.001*float64(r.Asked) {
			t.Errorf("%s refuses %d of %d", p, r.Refused, r.Asked)
		}
	}
}

func TestLocality(t *testing.T) {
	for trace, want := range map[string]struct{ first, after float64 }{
		"fill-0.50": {0.99, 0.99}, "fill-0.90": {0.90, 0.98}, "fill-0.95": {0.90, 0.98}, "skew": {0, 0.98}, "rack-loss": {0, 0.98}, "drain": {0, 0.98},
	} {
		r := replayed(t, trace, figureHosts, placement.NearData)
		if r.LocalityFirst < want.first || r.Locality < want.after || r.MovesPerVM() > 0.1 {
			t.Errorf("%s: locality %.4f, then %.4f after %.3f moves a VM", trace, r.LocalityFirst, r.Locality, r.MovesPerVM())
		}
	}
}

// The baseline policies have worse locality, or have to move data.
func TestBaselinePoliciesAreWorse(t *testing.T) {
	tr, err := Synthetic("churn-0.90", 200, 1)
	if err != nil {
		t.Fatal(err)
	}
	ours := replayed(t, "churn-0.90", 200, placement.NearData)
	for _, v := range Rivals {
		r, err := Replay(tr, Config{Rival: v, Sample: placement.SampleHosts, Seed: 1})
		if err != nil {
			t.Fatal(err)
		}
		t.Log(r)
		if v == DataFollows {
			if r.DataMoved == 0 {
				t.Error("data that follows moved no byte")
			}
		} else if r.Locality > ours.Locality/4 {
			t.Errorf("%s: locality %.3f, ours %.3f: the trace tells nothing", v, r.Locality, ours.Locality)
		}
	}
}

func TestSameSeedSamePlacements(t *testing.T) {
	a, b := replayed(t, "skew", 100, placement.NearData), replayed(t, "skew", 100, placement.NearData)
	if a.Placements != b.Placements || a.Moves != b.Moves || a.Locality != b.Locality {
		t.Errorf("two runs of one seed: %v and %v", a, b)
	}
	tr, err := Synthetic("skew", 100, 2)
	if err != nil {
		t.Fatal(err)
	}
	if c, err := Replay(tr, Config{Policy: placement.NearData, Sample: placement.SampleHosts, Seed: 1}); err != nil || c.Placements == a.Placements {
		t.Errorf("another seed gives the same placements (%v)", err)
	}
}

// Repeated rebalancing moves almost nothing more, so VMs do not ping-pong.
func TestRebalancingConverges(t *testing.T) {
	tr, err := Synthetic("skew", 200, 3)
	if err != nil {
		t.Fatal(err)
	}
	last := tr.Events[len(tr.Events)-1]
	for range 3 {
		last.AtMs++
		tr.Events = append(tr.Events, last)
	}
	cfg := Config{Policy: placement.NearData, Sample: placement.SampleHosts, Seed: 1}
	r, err := Replay(tr, cfg)
	if err != nil {
		t.Fatal(err)
	}
	tr.Events = tr.Events[:len(tr.Events)-3]
	once, err := Replay(tr, cfg)
	if err != nil {
		t.Fatal(err)
	}
	if r.Moves > once.Moves+once.Moves/50 {
		t.Errorf("one rebalancing moves %d VMs, four move %d", once.Moves, r.Moves)
	}
}

// Four schedulers place VMs concurrently in a nearly full cluster.
func TestFourSchedulersAtOnce(t *testing.T) {
	tr, err := Synthetic("arrivals", figureHosts, 9)
	if err != nil {
		t.Fatal(err)
	}
	f := placement.NewFleet()
	for _, h := range tr.Hosts {
		if _, err := f.Add(placement.Machine{Name: h.Name, Up: true, Capacity: placement.Amounts{placement.CPU: h.CPU, placement.Memory: h.Memory}}); err != nil {
			t.Fatal(err)
		}
	}
	var wg sync.WaitGroup
	var conflicts, placed atomic.Int64
	for w := range 4 {
		wg.Go(func() {
			s := placement.NewScheduler(f, placement.NearData, placement.SampleHosts, uint64(w))
			for i := w; i < len(tr.Events); i += 4 {
				v := &vm{data: tr.Events[i].Data, job: &placement.Job{Name: tr.Events[i].VM, Need: placement.Amounts{placement.CPU: tr.Events[i].CPU, placement.Memory: tr.Events[i].Memory}}}
				v.gains()
				_, c, err := s.Place(v.job)
				conflicts.Add(int64(c))
				if err == nil {
					placed.Add(1)
				}
			}
		})
	}
	wg.Wait()
	if err := f.Check(); err != nil {
		t.Error(err)
	}
	t.Logf("%d VMs placed, %d conflicts", placed.Load(), conflicts.Load())
	if float64(conflicts.Load()) > 0.01*float64(placed.Load()) {
		t.Errorf("%d conflicts in %d placements", conflicts.Load(), placed.Load())
	}
}

// smallCase returns a few hosts filled by the production scheduler after churn.
func smallCase(t *testing.T, seed uint64) *replay {
	tr, err := Synthetic("churn-0.90", 8, seed)
	if err != nil {
		t.Fatal(err)
	}
	r, err := newReplay(tr, Config{Policy: placement.NearData, Seed: 1})
	if err != nil {
		t.Fatal(err)
	}
	for i := range tr.Events {
		if err := errors.Join(r.until(tr.Events[i].AtMs), r.event(&tr.Events[i])); err != nil {
			t.Fatal(err)
		}
	}
	return r
}

// optimum returns the best possible locality for the running VMs, by solving an integer program
// with cbc.
func optimum(t *testing.T, r *replay) float64 {
	t.Helper()
	testenv.Programs(t, "cbc")
	names, all := r.names(), 0.0
	var goal, rows, bins strings.Builder
	for i, n := range names {
		v := r.live[n]
		all += v.heat
		for h := range r.t.Hosts {
			fmt.Fprintf(&goal, " + %f x%d_%d\n", v.heat*v.job.Gains[h]/1e9, i, h)
			fmt.Fprintf(&bins, " x%d_%d\n", i, h)
			fmt.Fprintf(&rows, " + x%d_%d", i, h)
		}
		rows.WriteString(" = 1\n")
	}
	for h, host := range r.t.Hosts {
		for k, limit := range map[placement.Kind]uint64{placement.CPU: host.CPU, placement.Memory: host.Memory} {
			unit := map[placement.Kind]uint64{placement.CPU: 1000, placement.Memory: 1 << 30}[k]
			for i, n := range names {
				fmt.Fprintf(&rows, " + %d x%d_%d", r.live[n].job.Need[k]/unit, i, h)
			}
			fmt.Fprintf(&rows, " <= %d\n", limit/unit)
		}
	}
	dir := t.TempDir()
	lp := filepath.Join(dir, "case.lp")
	text := "Maximize\n obj:\n" + goal.String() + "Subject To\n" + rows.String() + "Binary\n" + bins.String() + "End\n"
	if err := os.WriteFile(lp, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	out, err := exec.Command("cbc", lp, "ratioGap", "0.002", "sec", "20", "solve", "quit").CombinedOutput()
	if err != nil {
		t.Fatalf("cbc: %v\n%s", err, out)
	}
	for line := range strings.SplitSeq(string(out), "\n") {
		if f := strings.Fields(line); len(f) > 2 && f[0] == "Objective" && f[1] == "value:" {
			best, err := strconv.ParseFloat(f[2], 64)
			if err != nil {
				t.Fatal(err)
			}
			return max(best, -best) * 1e9 / all
		}
	}
	t.Fatalf("cbc found no optimum:\n%s", out)
	return 0
}

// On small clusters after churn, rebalancing within its budget comes within three percentage points
// of the optimum.
func TestRebalancingIsNearTheOptimum(t *testing.T) {
	worst, sum, n := 0.0, 0.0, 0
	for seed := range uint64(4) {
		r := smallCase(t, seed+1)
		best := optimum(t, r)
		r.rebalance()
		got, _ := r.locality()
		before := r.res.LocalityFirst
		t.Logf("seed %d: %d VMs, locality %.4f of its best before; %.4f after %d moves, the optimum is %.4f", seed+1, len(r.live), before, got, r.res.Moves, best)
		if got > best+0.005 {
			t.Errorf("seed %d: %.4f is better than the optimum %.4f: one of them is wrong", seed+1, got, best)
		}
		if r.res.Moves*10 > len(r.live) {
			t.Errorf("seed %d: %d moves of %d VMs", seed+1, r.res.Moves, len(r.live))
		}
		worst, sum, n = max(worst, best-got), sum+best-got, n+1
	}
	if sum/float64(n) > 0.03 || worst > 0.05 {
		t.Errorf("on average %.4f behind the optimum, at worst %.4f", sum/float64(n), worst)
	}
}

// Synthetic traces are in time order, have enough VMs, and spread replicas over racks.
func TestSyntheticTraces(t *testing.T) {
	for _, n := range Names {
		tr, err := Synthetic(n, 60, 1)
		if err != nil {
			t.Fatal(err)
		}
		last, vms := int64(0), 0
		for _, e := range tr.Events {
			if e.AtMs < last {
				t.Fatalf("%s: an event at %d ms comes after one at %d", n, e.AtMs, last)
			}
			last = e.AtMs
			if e.Kind == Arrive {
				vms++
				for _, d := range e.Data {
					if len(d.Hosts) != replicas || tr.Hosts[d.Hosts[0]].Rack == tr.Hosts[d.Hosts[1]].Rack {
						t.Fatalf("%s: data on %v", n, d.Hosts)
					}
				}
			}
		}
		if vms < 500 {
			t.Errorf("%s has %d VMs", n, vms)
		}
	}
	if _, err := Synthetic("nope", 1, 1); err == nil {
		t.Error("an unknown trace is made")
	}
}
