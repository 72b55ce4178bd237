// This file has the commands for VMs that run.

package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

const (
	guestPrefix          = "run-"
	argGuest    argument = "run-a|run-b"
	guestTenant          = "runners"
	guestQuota           = "64M"
	guestCPUs            = 3 // the quota
	guestImage           = guestPrefix + "disc"
	maxNICs              = 2
)

// runningOperations act on up to two VMs of one tenant, whose quota does not fit all their sizes.
func runningOperations() []*operation {
	op := func(name, command string, weight, calls int, when []string, plan guestPlan, args ...argument) *operation {
		return &operation{name: "guest-" + name, commands: []string{command}, weight: weight, calls: calls, after: "guest-create", args: append([]argument{argGuest}, args...),
			draw: func(g *generator) []string { return g.forGuest(when, args) }, plan: plan.forRound}
	}
	running, bound, defined := []string{"running"}, []string{"running", "paused"}, []string{"running", "paused", "stopped"}
	return []*operation{
		op("start", "vm start", 14, 5, []string{"stopped"}, planGuestStart),
		op("stop", "vm stop", 4, 5, bound, planGuestStop, "button|force"),
		op("pause", "vm pause", 2, 5, running, planGuestSwitch("pause", "paused")),
		op("resume", "vm resume", 8, 5, []string{"paused"}, planGuestSwitch("resume", "running")),
		op("reboot", "vm reboot", 2, 3, bound, planGuestReboot("reboot", "--timeout", "2s")),
		op("reset", "vm reset", 1, 3, bound, planGuestReboot("reset")),
		op("set", "vm set", 5, 4, defined, planGuestSet, "1|2", "16M|32M|48M", "tenant|tenant|tenant|none"),
		op("migrate", "vm migrate", 6, 8, running, planGuestMigrate, argHost, "live|live|live|cold"),
		op("crawl", "vm migrate", 2, 0, running, planGuestCrawl, argHost),
		op("cancel", "vm migrate", 8, 4, running, planGuestCancel),
		op("disk-add", "vm disk add", 4, 6, defined, planGuestDisk("add"), "1|2"),
		op("disk-rm", "vm disk rm", 4, 7, defined, planGuestDisk("rm"), "1|2"),
		op("nic-add", "vm nic add", 3, 6, defined, planGuestNICAdd),
		op("nic-rm", "vm nic rm", 3, 6, defined, planGuestNICRemoval, "0|1"),
		op("insert", "vm cdrom insert", 2, 7, defined, planGuestDisc("insert", guestImage)),
		op("eject", "vm cdrom eject", 2, 6, defined, planGuestDisc("eject")),
		op("rm", "vm rm", 2, 2, defined, planGuestRemoval),
		op("undelete", "vm undelete", 14, 2, []string{removed}, planGuestUndelete),
	}
}

// forGuest draws a guest, mostly in one of the given states, and further arguments.
func (g *generator) forGuest(states []string, more []argument) []string {
	name := g.oneOf(sortedKeys(g.guests)...)
	if name == "" || !slices.Contains(states, g.stateOf(name)) && g.chance(0.95) {
		return nil
	}
	words := []string{name}
	for _, a := range more {
		if a == argHost {
			words = append(words, g.oneOf(slices.DeleteFunc(g.inService(), func(h string) bool { return h == g.guestVMs[name].GetHost() })...))
		} else {
			words = append(words, g.oneOf(a.choices()...))
		}
	}
	return all(words...)
}

// A guestCommand is a command, with what it does to a guest.
type guestCommand struct {
	command
	state    string // the desired state afterwards; "": as before
	restarts bool   // the guest boots again, now or at its next start
	devices  bool   // it adds or removes a device
	verify   func(vm *pb.VM) bool
}

// A guestPlan is the plan of an operation for a guest. vm is nil if that is removed.
type guestPlan func(r *round, g *guest, vm *pb.VM, args []string) *guestCommand

func (plan guestPlan) forRound(r *round, a []string) *command {
	g, vm := r.guests[a[0]], r.guestVMs[a[0]]
	if g == nil || r.full {
		return nil
	}
	c := plan(r, g, vm, a[1:])
	if c == nil {
		return nil
	}
	c.volumes = []string{}
	c.promised = c.promised && !c.refused && !g.torn && !g.diverged
	c.ended = func(o outcome) { g.undergo(c, o, o == interrupted || o == refused && r.impaired()) }
	c.then = func(context.Context, string) error {
		if now := r.guestVMs[g.name]; c.verify != nil && !c.verify(now) {
			return violated(settings, "`cairn %v` ended with status 0, and the metadata has %v", c.args, now)
		}
		return nil
	}
	return &c.command
}

// undergo brings the model up to date after a command.
func (g *guest) undergo(c *guestCommand, o outcome, cutShort bool) {
	switch {
	case o == done && c.state != "":
		g.states, g.torn = []string{c.state}, false
	case cutShort && c.state != "":
		g.states, g.torn = union(g.states, []string{c.state}), true
		g.mayLack = g.mayLack || c.args[1] == "start" || c.args[1] == "stop"
	}
	g.mayRestart = g.mayRestart || c.restarts && (o == done || cutShort)
	g.mustRestart = g.mustRestart || c.restarts && o == done
	g.diverged = g.diverged || c.devices && cutShort
}

// settled reports whether a VM exists and has no scheduling step in progress.
func settled(vm *pb.VM) bool { return vm != nil && vm.GetQueue().GetStep() == "" }

// fitsQuota reports whether the tenant's quota has room for a VM of this size.
func (r *round) fitsQuota(name string, cpus uint32, memory uint64) bool {
	for _, vm := range r.guestVMs {
		if c, m := state.Counted(vm); vm.Name != name && vm.Desired != "stopped" && vm.GetNeeds().GetTenant() == guestTenant {
			cpus, memory = cpus+c, memory+m
		}
	}
	return cpus <= guestCPUs && memory <= uint64(bytesOf(guestQuota))
}

func planGuestStart(r *round, g *guest, vm *pb.VM, _ []string) *guestCommand {
	stopped := vm.GetDesired() == "stopped"
	return &guestCommand{state: "running", restarts: stopped, args: []string{"vm", "start", g.name}, promised: stopped && len(r.inService()) > 0,
		refused: stopped && vm.GetNeeds().GetTenant() == guestTenant && !r.fitsQuota(g.name, vm.Cpus, vm.MemoryBytes)}
}

func planGuestStop(_ *round, g *guest, vm *pb.VM, a []string) *guestCommand {
	c := &guestCommand{state: "stopped", restarts: true, args: []string{"vm", "stop", g.name}, promised: settled(vm)}
	if a[0] == "force" {
		c.args = append(c.args, "--force")
	} else if g.deaf {
		c.args = append(c.args, "--timeout", "1s")
	} else { // the guest may be stalled by a fault
		c.args = append(c.args, "--timeout", "1m")
	}
	return c
}

func planGuestSwitch(verb, to string) guestPlan {
	return func(_ *round, g *guest, vm *pb.VM, _ []string) *guestCommand {
		return &guestCommand{state: to, args: []string{"vm", verb, g.name}, promised: settled(vm) && vm.Host != "", refused: vm.GetHost() == ""}
	}
}

func planGuestReboot(verb string, flags ...string) guestPlan {
	return func(r *round, g *guest, vm *pb.VM, a []string) *guestCommand {
		c := planGuestSwitch(verb, "running")(r, g, vm, a)
		c.args, c.restarts = append(c.args, flags...), true
		return c
	}
}

func planGuestSet(r *round, g *guest, vm *pb.VM, a []string) *guestCommand {
	cpus, memory, tenant := uint32(number(a[0])), uint64(bytesOf(a[1])), guestTenant
	if a[2] == "none" {
		tenant = ""
	}
	fits := vm.GetDesired() == "stopped" || tenant == ""
	if c, m := state.Counted(vm); !fits {
		fits = r.fitsQuota(g.name, max(c, cpus), max(m, memory))
	}
	return &guestCommand{args: []string{"vm", "set", g.name, "--cpus", a[0], "--memory", a[1], "--tenant", tenant, "--across-tenants"}, promised: settled(vm) && fits,
		verify: func(vm *pb.VM) bool {
			return vm.GetCpus() == cpus && vm.MemoryBytes == memory && vm.GetNeeds().GetTenant() == tenant
		}}
}

func (r *round) canMigrate(vm *pb.VM, to string) bool {
	return settled(vm) && vm.Desired == "running" && vm.Host != to && slices.Contains(r.inService(), to)
}

func planGuestMigrate(r *round, g *guest, vm *pb.VM, a []string) *guestCommand {
	c := &guestCommand{restarts: a[1] == "cold", args: []string{"vm", "migrate", g.name, "--to", a[0]}, promised: r.canMigrate(vm, a[0]),
		verify: func(vm *pb.VM) bool { return vm.GetHost() == a[0] }}
	if c.restarts {
		c.args = append(c.args, "--cold")
	}
	if c.restarts && g.deaf { // it would stay where it is, after a minute
		return nil
	}
	return c
}

// crawlRate is the bandwidth of a migration that lasts for several steps.
const crawlRate = 1 << 20

func (r *round) crawls(vm *pb.VM) bool {
	return vm.GetQueue().GetStep() == state.StepMigrating && vm.Queue.BandwidthBytes == crawlRate
}

// planGuestCrawl begins a slow migration and leaves it running, so that the next steps meet it.
func planGuestCrawl(r *round, g *guest, vm *pb.VM, a []string) *guestCommand {
	if !r.canMigrate(vm, a[0]) || r.impaired() {
		return nil
	}
	return &guestCommand{args: []string{"vm", "migrate", g.name, "--to", a[0], "--bandwidth", fmt.Sprint(crawlRate)},
		until: func(ctx context.Context) bool { return r.observeVMs(ctx) != nil || r.crawls(r.guestVMs[g.name]) }}
}

// planGuestCancel promises nothing, because the migration may finish first.
func planGuestCancel(r *round, g *guest, vm *pb.VM, _ []string) *guestCommand {
	if !r.crawls(vm) {
		return nil
	}
	return &guestCommand{args: []string{"vm", "migrate", g.name, "--cancel"}, verify: func(now *pb.VM) bool { return now.GetHost() == vm.Host && !r.crawls(now) }}
}

// changesDevice is a command that a guest must take part in, so it succeeds only while that runs.
func changesDevice(vm *pb.VM, verify func(*pb.VM) bool, args ...string) *guestCommand {
	return &guestCommand{devices: true, verify: verify, args: args, promised: settled(vm) && vm.Desired != "paused"}
}

func planGuestDisk(verb string) guestPlan {
	return func(_ *round, g *guest, vm *pb.VM, a []string) *guestCommand {
		disk := g.name + "-" + a[0]
		done := func(vm *pb.VM) bool { return slices.Contains(vm.GetDisks(), disk) == (verb == "add") }
		if done(vm) && !g.diverged || verb == "rm" && vm.GetDesired() == "paused" {
			return nil
		}
		args := []string{"vm", "disk", verb, g.name, disk}
		if verb == "add" { // a guest's volumes belong to no tenant
			args = append(args, "--across-tenants")
		} else { // it has no agent
			args = append(args, "--force")
		}
		return changesDevice(vm, done, args...)
	}
}

func planGuestNICAdd(r *round, g *guest, vm *pb.VM, _ []string) *guestCommand {
	if !r.guarded || len(vm.GetNics()) >= maxNICs {
		return nil
	}
	return changesDevice(vm, func(now *pb.VM) bool { return len(now.GetNics()) > len(vm.GetNics()) }, "vm", "nic", "add", g.name, "bridge="+guestBridge)
}

func planGuestNICRemoval(_ *round, g *guest, vm *pb.VM, a []string) *guestCommand {
	if len(vm.GetNics()) == 0 || vm.Desired == "paused" {
		return nil
	}
	nic := vm.Nics[number(a[0])%len(vm.Nics)].Name
	return changesDevice(vm, func(now *pb.VM) bool { return len(now.GetNics()) < len(vm.Nics) }, "vm", "nic", "rm", g.name, nic)
}

func planGuestDisc(verb string, image ...string) guestPlan {
	return func(_ *round, g *guest, vm *pb.VM, _ []string) *guestCommand {
		done := func(vm *pb.VM) bool { return state.VolumeWithRole(vm, state.RoleCDROM) != "" == (verb == "insert") }
		if done(vm) && verb == "eject" {
			return nil
		}
		return &guestCommand{verify: done, args: append([]string{"vm", "cdrom", verb, g.name}, image...), promised: settled(vm)}
	}
}

func planGuestRemoval(_ *round, g *guest, vm *pb.VM, _ []string) *guestCommand {
	return &guestCommand{state: removed, args: []string{"vm", "rm", g.name}, promised: true, refused: vm.GetDesired() != "stopped"}
}

func planGuestUndelete(_ *round, g *guest, vm *pb.VM, _ []string) *guestCommand {
	return &guestCommand{state: "stopped", args: []string{"vm", "undelete", g.name}, promised: true, refused: vm != nil}
}

// abandonWhen runs a command until a condition holds, and then kills it.
func (r *round) abandonWhen(ctx context.Context, c *command) (res result, cut bool, err error) {
	running, kill := context.WithCancel(ctx)
	defer kill()
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		res, err = r.cairn(running, nil, c.args...)
		kill()
	}()
	waited := r.eventually(running, func() error {
		if cut = c.until(ctx); !cut {
			return violated(progress, "`cairn %v` has no effect", c.args)
		}
		return nil
	})
	endedByItself := running.Err() != nil
	kill()
	if <-ended; endedByItself {
		return res, false, errors.Join(ctx.Err(), ignore(err, context.Canceled))
	}
	return res, cut, waited
}

func ignore(err, harmless error) error {
	if errors.Is(err, harmless) {
		return nil
	}
	return err
}
