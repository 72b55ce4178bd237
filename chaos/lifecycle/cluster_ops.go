package lifecycle

import (
	"context"
	"encoding/hex"
	"slices"

	"github.com/cairnstore/cairn/proto/pb"
)

// clusterOperations are the commands for hosts, stores and tenants. At most one host and one
// store are out of service at a time, so that replicas have somewhere to go.
func clusterOperations() []*operation {
	spareHost := func(g *generator) []string {
		return when(len(g.hosts) > 1 && len(g.inService()) == len(g.hosts), all(g.host()))
	}
	aStore := func(g *generator) []string { return all(g.host(), g.number(2)) }
	aTenant := func(g *generator) []string { return all(g.oneOf(tenants...)) }
	return []*operation{
		{name: "drain", args: []argument{argHost}, commands: []string{"host drain"}, weight: 2, calls: 6, draw: spareHost, after: "resume",
			plan: planHost(func(h *pb.Host) bool { return h.Drained }, "drain")},
		{name: "maintenance", args: []argument{argHost}, commands: []string{"host maintenance"}, weight: 1, calls: 4, draw: spareHost, after: "resume",
			plan: planHost(func(h *pb.Host) bool { return h.AwayUntilUnixNs > 0 }, "maintenance", "--for", "1h")},
		{name: "resume", args: []argument{argHost}, commands: []string{"host resume"}, weight: 3, calls: 3,
			plan: planHost(func(h *pb.Host) bool { return !h.Drained && h.AwayUntilUnixNs == 0 }, "resume"),
			draw: func(g *generator) []string { return all(g.oneOf(g.outOfService()...)) }},
		{name: "retire", args: []argument{argHost, argNumber}, commands: []string{"store retire"}, weight: 2, calls: 4, plan: planRetire, after: "unretire",
			draw: func(g *generator) []string {
				return when(g.retired() == nil && len(g.hosts)*len(g.hosts[0].disks) > 1, aStore(g))
			}},
		{name: "unretire", commands: []string{"store retire"}, weight: 3, calls: 3, plan: planUnretire,
			draw: func(g *generator) []string { return when(g.retired() != nil, all()) }},
		{name: "scrub", args: []argument{argHost, argNumber}, commands: []string{"store scrub"}, weight: 1, calls: 4, plan: planScrub, draw: aStore},
		{name: "rebalance", commands: []string{"place rebalance"}, weight: 1, draw: func(*generator) []string { return all() },
			plan: func(*round, []string) *command {
				return &command{args: []string{"place", "rebalance", "--data"}, promised: true}
			}},
		{name: "policy", args: []argument{"off|data"}, commands: []string{"place policy"}, weight: 1, draw: func(g *generator) []string { return all(g.oneOf("off", "data")) },
			plan: func(_ *round, a []string) *command {
				return &command{args: []string{"place", "policy", "--rebalance", a[0]}, promised: true}
			}},
		{name: "tenant-set", args: []argument{argName}, commands: []string{"tenant set"}, weight: 1, draw: aTenant,
			plan: func(_ *round, a []string) *command {
				return &command{args: []string{"tenant", "set", a[0], "--logical", "1T", "--physical", "3T"}, promised: true}
			}},
		{name: "tenant-rm", args: []argument{argName}, commands: []string{"tenant rm"}, weight: 1, draw: aTenant,
			plan: func(_ *round, a []string) *command { return &command{args: []string{"tenant", "rm", a[0]}} }},
	}
}

func (r *round) hostState(name string) *pb.HostState {
	for _, h := range r.hostStates {
		if h.Host.Name == name {
			return h
		}
	}
	return nil
}

// outOfService names the hosts that are drained or in maintenance.
func (r *round) outOfService() (names []string) {
	for _, h := range r.hostStates {
		if h.Host.Drained || h.Host.AwayUntilUnixNs > 0 {
			names = append(names, h.Host.Name)
		}
	}
	return names
}

// planHost plans a command for a host, and checks a property of the host afterwards.
func planHost(has func(*pb.Host) bool, verb string, flags ...string) func(*round, []string) *command {
	return func(r *round, a []string) *command {
		if r.hostState(a[0]) == nil || verb != "resume" && !slices.ContainsFunc(r.inService(), func(h string) bool { return h != a[0] }) {
			return nil
		}
		args := append([]string{"host", verb, a[0]}, flags...)
		if verb == "maintenance" {
			args = append(args, "--force")
		}
		return &command{args: args, promised: true, then: func(context.Context, string) error {
			if !has(r.hostState(a[0]).GetHost()) {
				return violated(settings, "`host %s` ended with status 0, and the metadata has %v", verb, r.hostState(a[0]).GetHost())
			}
			return nil
		}}
	}
}

// store returns one of a host's stores, in the order of the metadata, or nil.
func (r *round) store(host, n string) *pb.Store {
	stores := r.hostState(host).GetStores()
	if len(stores) == 0 {
		return nil
	}
	return stores[number(n)%len(stores)].Store
}

// capacity sums the stores that are not retired. No single volume may exceed it.
func (r *round) capacity() (bytes uint64) {
	for _, h := range r.hostStates {
		for _, s := range h.Stores {
			if !s.Store.Retired {
				bytes += s.Store.CapacityBytes
			}
		}
	}
	return bytes
}

func (r *round) retired() *pb.Store {
	for _, h := range r.hostStates {
		for _, s := range h.Stores {
			if s.Store.Retired {
				return s.Store
			}
		}
	}
	return nil
}

func storeID(s *pb.Store) string { return hex.EncodeToString(s.GetId()) }

func planRetire(r *round, a []string) *command {
	s := r.store(a[0], a[1])
	if s == nil || r.retired() != nil {
		return nil
	}
	return &command{args: []string{"store", "retire", storeID(s)}, promised: true, then: func(context.Context, string) error {
		if storeID(r.retired()) != storeID(s) {
			return violated(settings, "store %s was retired with status 0, and is in service", storeID(s))
		}
		return nil
	}}
}

func planUnretire(r *round, _ []string) *command {
	if r.retired() == nil {
		return nil
	}
	return &command{args: []string{"store", "retire", storeID(r.retired()), "--undo"}, promised: true, then: func(context.Context, string) error {
		if s := r.retired(); s != nil {
			return violated(settings, "store %s was put into service with status 0, and is retired", storeID(s))
		}
		return nil
	}}
}

// planScrub waits for the result: a store with a bad block ends the command with status 1.
func planScrub(r *round, a []string) *command {
	s := r.store(a[0], a[1])
	if s == nil || r.impaired() {
		return nil
	}
	return &command{args: []string{"store", "scrub", storeID(s), "--wait", "--pace", "1G"}, promised: true}
}

// returnToService ends every drain, maintenance and retirement.
func (r *round) returnToService(ctx context.Context) error {
	for _, name := range r.outOfService() {
		if _, err := r.insist(ctx, "host", "resume", name); err != nil {
			return err
		}
	}
	if s := r.retired(); s != nil {
		if _, err := r.insist(ctx, "store", "retire", storeID(s), "--undo"); err != nil {
			return err
		}
	}
	return r.observe(ctx)
}
