// This file answers requests to explain a VM's placement or to plan a rebalance.

package driver

import (
	"fmt"
	"slices"
	"strings"

	"github.com/cairnstore/cairn/meta/leader"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/placement"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
)

const (
	// heatMs is the period that a decayed counter represents: half-life ÷ ln 2.
	heatMs = int64(placement.HalfLife/1e6) * 1443 / 1000
)

// Answer implements leader.Placer.
func (placer) Answer(p *leader.Picture, q *pb.PlaceQuestion) (*pb.PlaceAnswer, error) {
	s, err := newScene(p)
	if err != nil {
		return nil, err
	}
	if q.Evacuate != "" {
		return s.evacuation(q.Evacuate, q.RestartVms)
	}
	if q.Failover {
		return s.failover(q.FailoverOf)
	}
	if q.Rebalance {
		return s.rebalance(q), nil
	}
	vm, err := s.vm(q.Vm)
	if err != nil {
		return nil, err
	}
	return s.explain(vm), nil
}

// explain reports where a VM would be placed now, each host's score, and the cost of staying and
// moving, both as text and as structured fields.
func (s *scene) explain(vm *pb.VM) *pb.PlaceAnswer {
	j := s.asNew(vm)
	ans := &pb.PlaceAnswer{}
	var b strings.Builder
	where := "not on any host"
	if vm.Host != "" {
		where = "currently on host " + vm.Host
	}
	fmt.Fprintf(&b, "VM %s, policy %s: %s\n", vm.Name, s.sched.Policy, where)
	obstacle := func(i int) string {
		if vm.Host == "" || vm.Desired == "stopped" || s.pic.Hosts[i].Name == vm.Host {
			return ""
		}
		return s.obstacle(vm, i)
	}
	d, err := s.sched.DecideAmong(j, func(i int) bool { return obstacle(i) == "" }), error(nil)
	if d.Host < 0 {
		d, err = s.decide(j)
	}
	if err != nil {
		ans.Reason = err.Error()
		fmt.Fprintf(&b, "if scheduled now, it would wait: %s\n", err)
	} else {
		ans.Host, ans.Reason = s.pic.Hosts[d.Host].Name, s.sched.Reason(j, d)
		fmt.Fprintf(&b, "if scheduled now: %s\n", ans.Reason)
	}
	scores := s.sched.Scores(j)
	for k, h := range scores {
		if i, ok := s.fleet.Number(h.Host); ok && h.Refused == "" {
			scores[k].Obstacle = obstacle(i)
		}
	}
	slices.SortStableFunc(scores, func(a, b placement.HostScore) int { return tierOf(a) - tierOf(b) })
	for _, h := range scores {
		sc := &pb.PlaceScore{Host: h.Host, Refused: h.Refused, Obstacle: h.Obstacle, Sum: h.Sum}
		for i, w := range s.sched.Weights {
			sc.Terms = append(sc.Terms, &pb.PlaceTerm{Name: w.Name, Weight: w.Weight, Value: h.Values[i]})
		}
		ans.Scores = append(ans.Scores, sc)
	}
	b.WriteString("\n" + s.sched.Explain(scores))
	if i, ok := s.fleet.Number(vm.Host); ok && vm.Desired != "stopped" {
		c := s.caseOf(vm, i, s.liveTarget(vm, j).Host)
		name := func(h int) string { return s.pic.Hosts[h].Name }
		chosen := c.Choose(placement.DefaultPrices).Step
		for _, p := range c.Price(placement.DefaultPrices) {
			ans.Steps = append(ans.Steps, &pb.PlaceStep{Step: string(p.Step), Host: name(p.Host), OnceBytes: p.Once, NetworkBytes: p.Remote, Impossible: p.Why, Chosen: p.Step == chosen})
		}
		b.WriteString("\n" + c.Explain(placement.DefaultPrices, name))
		if step := c.Choose(s.dataPrices()); state.Rebalances(s.pic.Policy) && step.Step == placement.MoveData {
			fmt.Fprintf(&b, "%s of hot chunks repay their move within a day, and follow the VM automatically\n", ids.FormatSize(uint64(step.Once)))
		}
	}
	ans.Text = b.String()
	return ans
}

// tierOf orders hosts: those that a VM can reach live, those that need a restart, and the rest.
func tierOf(h placement.HostScore) int {
	switch {
	case h.Refused != "":
		return 2
	case h.Obstacle != "":
		return 1
	}
	return 0
}

// caseOf builds the cost model's input for a VM.
func (s *scene) caseOf(vm *pb.VM, host, target int) placement.Case {
	return placement.Case{VM: vm.Name, Host: host, Target: target, Memory: float64(vm.MemoryBytes), Chunks: s.chunks(vm), HeatMs: heatMs,
		CanMove: target < 0 || s.obstacle(vm, target) == "", FreeBytes: float64(s.pic.Hosts[host].FreeBytes)}
}
