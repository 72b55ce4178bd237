// This file implements the vms load, which migrates, stops and starts VMs under faults.

package storm

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/internal/linux"
	metastate "github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

const (
	strandedMost = time.Minute      // twice the failover delay for a silent host's VMs
	strayMost    = 20 * time.Second // ten heartbeats
	moveMost     = 5 * time.Second  // wait for one command; the operation it started continues
)

// fleet is a set of VMs without a guest OS, one on each host but the first, and an administrator
// who migrates, stops and starts them. Only the cluster manages the first VM.
type fleet struct {
	*commands
	names []string
	rng   *rand.Rand

	mayStrand bool // the scenario need not leave a host on which a VM can restart
}

// vms runs the load until ctx ends, and then removes the VMs.
func (p *play) vms(ctx context.Context) error {
	f := &fleet{commands: newCommands(p.rig, p.x.Number), names: p.fleet, rng: rand.New(rand.NewPCG(p.x.Seed, 5000))}
	rest := context.WithoutCancel(ctx)
	watching, seen := context.WithCancelCause(rest)
	var watcher sync.WaitGroup
	defer func() { seen(nil); watcher.Wait() }()
	watcher.Go(func() { seen(f.watch(watching)) })
	for ctx.Err() == nil && watching.Err() == nil {
		if err := f.work(ctx); err != nil {
			return err
		}
		_ = linux.Sleep(ctx, lookEvery)
	}
	if err := f.end(watching); watching.Err() == nil {
		return err
	}
	return context.Cause(watching)
}

// startFleet creates and starts a round's VMs before its first fault.
func (p *play) startFleet(ctx context.Context) error {
	if _, ok := p.sc.Has("vms"); !ok {
		return nil
	}
	c := newCommands(p.rig, p.x.Number)
	for _, host := range p.rig.Names(fault.KindHost)[1:] {
		h, err := p.rig.meta.Host(ctx, host)
		if err != nil {
			return err
		}
		most := metastate.Limit(h.Host)[0]/2000 + 1 // more than half of the host's CPUs
		name := fmt.Sprintf("vm-%d-of-%s", p.x.Number, host)
		for _, args := range [][]string{
			{"volume", "create", name, "--size", "64M"},
			{"vm", "create", name, "--volume", name, "--memory", "32M", "--cpus", fmt.Sprint(most)},
			{"vm", "start", name, "--host", host},
		} {
			if _, err := c.ask(ctx, args...); err != nil {
				return err
			}
		}
		p.fleet = append(p.fleet, name)
	}
	return nil
}

// work migrates one VM, and meanwhile stops and starts others. Any of these commands may fail.
func (f *fleet) work(ctx context.Context) error {
	some := slices.Clone(f.names[1:])
	f.rng.Shuffle(len(some), func(i, j int) { some[i], some[j] = some[j], some[i] })
	mover, cold := some[0], f.rng.IntN(2) == 0
	if !cold {
		_, _ = f.r.CairnWithin(ctx, moveMost, "vm", "migrate", mover)
		return nil
	}
	// Without a guest OS the VM never shuts down, so the cold migration stays pending.
	_, _ = f.r.CairnWithin(ctx, time.Second, "vm", "migrate", mover, "--cold")
	for _, other := range some[1:] {
		before := f.vm(ctx, mover)
		f.again(ctx, other)
		to, at := before.GetQueue().GetNextHost(), f.vm(ctx, other)
		if after := f.vm(ctx, mover); to != "" && to == at.GetHost() && after.GetRevision() == before.GetRevision() {
			return fmt.Errorf("%s has capacity for one VM and %s is migrating there, but %s was started there", to, mover, other)
		}
	}
	f.again(ctx, mover)
	return nil
}

// again stops a VM, and starts it once its process is gone.
func (f *fleet) again(ctx context.Context, name string) {
	_, _ = f.r.CairnWithin(ctx, moveMost, "vm", "stop", name, "--force")
	if on, err := f.r.MachinesOf(name); err == nil && len(on) == 0 {
		_, _ = f.r.CairnWithin(ctx, moveMost, "vm", "start", name)
	}
}

// vm returns a VM's record, or nil if the metadata service does not respond.
func (f *fleet) vm(ctx context.Context, name string) *pb.VM {
	ctx, cancel := context.WithTimeout(ctx, moveMost)
	defer cancel()
	rep, err := f.r.meta.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Vm{Vm: name}})
	if err != nil || len(rep.Vms) != 1 {
		return nil
	}
	return rep.Vms[0]
}

// watch checks, until ctx ends, that the cluster corrects each anomaly in time.
func (f *fleet) watch(ctx context.Context) error {
	var before map[string]time.Time // first sighting of each anomaly, by its message
	for linux.Sleep(ctx, time.Second) == nil {
		wrong, err := f.anomalies(ctx)
		if err != nil {
			return err
		}
		since := map[string]time.Time{}
		for _, w := range wrong {
			began, ok := before[w.Error()]
			if !ok {
				began = time.Now()
			}
			if since[w.Error()] = began; time.Since(began) > w.most {
				return fmt.Errorf("for more than %v: %w", w.most, w.broken)
			}
		}
		before = since
	}
	return nil
}

// anomaly is a state that is acceptable only for a limited time.
type anomaly struct {
	broken
	most time.Duration
}

// anomalies lists the current anomalies. It finds none while the metadata service does not respond.
func (f *fleet) anomalies(ctx context.Context) (out []anomaly, err error) {
	asking, cancel := context.WithTimeout(ctx, moveMost)
	defer cancel()
	hosts, _ := f.r.meta.Hosts(asking)
	var down []string
	for _, h := range hosts {
		if !h.Up {
			down = append(down, h.Host.Name)
		}
	}
	for _, name := range f.names {
		vm := f.vm(asking, name)
		if vm == nil || hosts == nil {
			continue
		}
		if !f.mayStrand && len(down) == 1 && vm.Host == down[0] && vm.Desired == "running" {
			out = append(out, anomaly{broken{"P7", fmt.Errorf("only %s is down, but %s has not been started elsewhere", vm.Host, name)}, strandedMost})
		}
		on, err := f.r.MachinesOf(name)
		if err != nil {
			return nil, err
		}
		for _, host := range on {
			if !slices.Contains(down, host) && !metastate.HasMachine(vm, host) {
				out = append(out, anomaly{broken{"P9", fmt.Errorf("%s is up and runs %s, which is no longer assigned to it", host, name)}, strayMost})
			}
		}
	}
	return out, nil
}

// end stops all VMs and removes them once their processes are gone.
func (f *fleet) end(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, healWait)
	defer cancel()
	for _, name := range f.names {
		err := f.r.Await(ctx, name+" is stopped", func(ctx context.Context) (bool, string, error) {
			_, err := f.r.Cairn(ctx, "vm", "stop", name, "--force")
			on, lerr := f.r.MachinesOf(name)
			return len(on) == 0, fmt.Sprint("it runs on ", on), errors.Join(err, lerr)
		})
		for _, args := range [][]string{{"vm", "rm", name}, {"volume", "detach", name, "--force"}, {"volume", "rm", name, "--now"}} {
			if err == nil {
				_, err = f.ask(ctx, args...)
			}
		}
		if err != nil {
			return err
		}
	}
	return nil
}
