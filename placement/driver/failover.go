// This file predicts which VMs would find no host if theirs failed.

package driver

import (
	"cmp"
	"slices"

	"github.com/cairnstore/cairn/placement"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// looksMax bounds the work for VMs that find no free host, each of which costs a look at every host.
const looksMax = 1 << 18

// failover rehearses the loss of one host, or of each in turn if host is "". The answer for all hosts
// begins with those that have the most memory assigned, and ends early after looksMax.
func (s *scene) failover(host string) (*pb.PlaceAnswer, error) {
	var hosts []int
	for i, h := range s.pic.Hosts {
		if h.Name == host || host == "" && h.Up {
			hosts = append(hosts, i)
		}
	}
	if host != "" && len(hosts) == 0 {
		return nil, status.Errorf(status.NotFound, "there is no host %q: `cairn host ls` lists them", host)
	}
	slices.SortStableFunc(hosts, func(a, b int) int {
		return cmp.Compare(s.fleet.Used(b)[placement.Memory], s.fleet.Used(a)[placement.Memory])
	})
	ans, refused := &pb.PlaceAnswer{}, 0
	for _, i := range hosts {
		if refused*len(s.pic.Hosts) >= looksMax {
			break
		}
		if s.pic.Policy.GetRestartMs() < 0 || s.pic.Hosts[i].KeepsVms {
			continue // its VMs are not meant to fail over
		}
		r := rehearsal{scene: s, lost: i}
		ans.Stranded = append(ans.Stranded, r.run()...)
		refused += r.refused
	}
	return ans, nil
}

// rehearsal is the loss of one host. It leaves the fleet as it was.
type rehearsal struct {
	*scene
	lost    int
	queue   []*placement.Job
	refused int // VMs that found no free host
	undo    []func() error
}

// run places the host's running VMs in the order of the queue. It ignores where their data is, which
// changes their hosts, but only rarely whether they fit.
func (r *rehearsal) run() (stranded []*pb.StrandedVM) {
	h := r.pic.Hosts[r.lost]
	r.fleet.SetUp(r.lost, false)
	defer r.restore(h.Up)
	for _, j := range r.fleet.Jobs(r.lost) {
		r.release(j, r.lost)
	}
	if r.order == placement.Priority {
		slices.SortStableFunc(r.queue, func(a, b *placement.Job) int { return cmp.Compare(b.Class, a.Class) })
	}
	for k := 0; k < len(r.queue); k++ { // an eviction adds to it
		if j := r.queue[k]; !r.place(j) {
			weightless := *j
			weightless.Need = placement.Amounts{}
			stranded = append(stranded, &pb.StrandedVM{Vm: j.Name, Host: h.Name, Reason: r.sched.Refusals(j), LacksRoom: r.sched.Decide(&weightless).Host >= 0})
		}
	}
	return stranded
}

func (r *rehearsal) place(j *placement.Job) bool {
	to := r.sched.Decide(j).Host
	if to < 0 {
		if r.refused++; r.order != placement.Priority {
			return false
		}
		e, ok := placement.Preempt(r.fleet, j)
		if !ok {
			return false
		}
		to = e.Host
		for _, victim := range e.Victims {
			r.release(victim, to)
		}
	}
	if r.fleet.Bind(j, to) != nil {
		return false
	}
	r.undo = append(r.undo, func() error { return r.fleet.Release(j.Name) })
	return true
}

// release takes a VM off its host, and queues it unless it can wait, or has room reserved where it is moving to.
func (r *rehearsal) release(j *placement.Job, from int) {
	if err := r.fleet.Release(j.Name); err != nil {
		panic("driver: a VM of the scene cannot be taken out: " + err.Error())
	}
	r.undo = append(r.undo, func() error { return r.fleet.Hold(j, from) })
	if vm := r.vms[j.Name]; vm.Desired == "running" && !j.Batch && destination(vm) == "" {
		r.queue = append(r.queue, r.request(vm))
	}
}

func (r *rehearsal) restore(up bool) {
	r.fleet.SetUp(r.lost, up)
	for _, undo := range slices.Backward(r.undo) {
		if err := undo(); err != nil {
			panic("driver: a rehearsal cannot be undone: " + err.Error())
		}
	}
}
