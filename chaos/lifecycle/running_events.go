// This file creates and removes the VMs that run, and applies machine events to them.

package lifecycle

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"

	"github.com/vishvananda/netlink"

	"github.com/cairnstore/cairn/vmhook/cage"
)

const guestBridge = "br-guests"

// needUnguarded are the operations that rewrite a host's addresses, which the test does not do for
// fencing agents.
var needUnguarded = []string{"readdress", "swap-addresses", "set-address", "host-join", "clone-machine"}

func runningEvents() []*operation {
	return []*operation{
		{name: "guest-create", args: []argument{argGuest, "obedient|deaf"}, commands: []string{"vm create"}, weight: 20, event: createGuest,
			draw: func(g *generator) []string {
				name := g.oneOf(argGuest.choices()...)
				return when(g.guests[name] == nil && !g.impaired() && g.roomFor(3), all(name, g.oneOf("obedient", "obedient", "deaf")))
			}},
		{name: "guards", commands: []string{"guard run"}, event: startGuards, draw: func(*generator) []string { return nil }}, // only as a round's first step
		{name: "guest-failover", args: []argument{argGuest, "crash|hang"}, weight: 1, event: failOver,
			draw: func(g *generator) []string {
				return when(!g.impaired(), g.forGuest([]string{"running"}, []argument{"crash|hang"}))
			}},
	}
}

// guestsOfRound chooses the operations for running VMs, and the round's first steps. Like
// protectionOfRound, it has its own random numbers.
func guestsOfRound(seed, number uint64, always bool) (chosen []string, first []Step) {
	rng := rand.New(rand.NewPCG(seed, ^number))
	if rng.IntN(5) > 0 && !always {
		return nil, nil
	}
	chosen = []string{"guest-create", "guest-start", "guest-stop", "guest-resume", "guest-undelete", "guest-cancel"}
	share := pick(rng, []float64{0.5, 0.9})
	for _, op := range operations {
		if (op.guests || op.name == "drain" || op.name == "maintenance") && rng.Float64() < share {
			chosen = append(chosen, op.name)
		}
	}
	if rng.IntN(2) == 0 {
		first = []Step{{Op: "guards"}}
	}
	return chosen, append(first, Step{Op: "guest-create", Args: []string{"run-a", pick(rng, []string{"obedient", "obedient", "deaf"})}})
}

// startGuards gives every host a fencing agent, and with it a bridge for NICs.
func startGuards(ctx context.Context, r *round, _ []string) error {
	if r.guarded || len(r.guests) > 0 {
		return errSkipped
	}
	bridge := &netlink.Bridge{Name: guestBridge}
	if err := ignore(netlink.LinkAdd(bridge), os.ErrExist); err != nil { // all rounds of a run share it
		return fmt.Errorf("creating a bridge: %w", err)
	}
	if err := errors.Join(netlink.LinkSetUp(bridge), r.repair(ctx)); err != nil {
		return err
	}
	stop(syscall.SIGTERM, r.hosts...)
	r.machinesChanged()
	r.guarded = true
	if err := r.start(r.hosts...); err != nil {
		return err
	}
	return r.resume(ctx)
}

// createGuest makes a VM with two spare volumes, and starts it if the quota allows.
func createGuest(ctx context.Context, r *round, a []string) error {
	name, file := a[0], filepath.Join(r.dir, "guest.raw")
	if r.guests[name] != nil || r.impaired() || !r.roomFor(3) {
		return errSkipped
	}
	g := &guest{name: name, deaf: a[1] == "deaf", states: []string{"stopped"}, addresses: map[string][]string{}}
	if err := os.WriteFile(file, guestDisk(g.deaf), 0o600); err != nil {
		return err
	}
	commands := [][]string{
		{"volume", "import", name, file, "--format", "raw"},
		{"volume", "create", name + "-1", "--size", "4M"},
		{"volume", "create", name + "-2", "--size", "4M"},
		{"vm", "create", name, "--volume", name, "--memory", "32M", "--tenant", guestTenant, "--across-tenants", "--cdrom", guestImage},
	}
	if len(r.guests) == 0 {
		r.guests = map[string]*guest{}
		commands = append([][]string{{"tenant", "set", guestTenant, "--memory", guestQuota, "--cpus", fmt.Sprint(guestCPUs)}, {"image", "import", guestImage, file}}, commands...)
	}
	for _, args := range commands {
		if _, err := r.insist(ctx, args...); err != nil {
			return err
		}
	}
	r.guests[name] = g
	if err := r.observe(ctx); err != nil {
		return err
	}
	return r.take(ctx, Step{Op: "guest-start", Args: a[:1]})
}

// removeGuests permanently removes the guests, their processes and their volumes.
func (r *round) removeGuests(ctx context.Context) error {
	if err := r.observe(ctx); err != nil {
		return err
	}
	var commands [][]string
	for name := range r.guestVMs {
		commands = append(commands, []string{"vm", "stop", name, "--force"}, []string{"vm", "rm", name, "--now"})
	}
	for _, args := range commands {
		if _, err := r.insist(ctx, args...); err != nil {
			return err
		}
	}
	r.guests = nil
	return r.eventually(ctx, func() error {
		if err := r.observe(ctx); err != nil {
			return final(err)
		}
		var left error
		for _, q := range r.qemus() {
			_, err := r.must(ctx, "vm", "stop", q.vm, "--force")
			left = errors.Join(left, violated(accounting, "the QEMU of %s on %s cannot be stopped: %v", q.vm, q.host, err))
		}
		for _, v := range slices.Backward(r.guestVolumes) { // discs before their image
			if left == nil {
				left = r.destroy(ctx, v, r.must)
			}
		}
		return left
	})
}

// checkSpared follows a metadata restore. A guest that is newer than the backup must still have
// its process, and status must name it.
func (r *round) checkSpared(ctx context.Context, before []qemu) error {
	return r.eventually(ctx, func() error {
		if err := r.observeVMs(ctx); err != nil {
			return final(err)
		}
		for _, q := range before {
			if r.guestVMs[q.vm] != nil {
				continue
			}
			res, err := r.cairn(ctx, nil, "status")
			switch {
			case err != nil:
				return final(err)
			case !slices.Contains(r.qemus(), q) && r.guarded: // its fencing epoch may have ended
			case !slices.Contains(r.qemus(), q):
				return final(violated(uptime, "restored metadata does not know %s, and its QEMU was ended", q.vm))
			case !strings.Contains(res.out, "runs VM "+q.vm):
				return violated(truth, "restored metadata does not know %s, which runs on %s, and status says: %s", q.vm, q.host, res.out)
			}
		}
		return nil
	})
}

// powerOff ends what is left of machines whose daemons are stopped: fencing agents and QEMUs. With
// forgetful, the hosts will not remember which guests they ran.
func (r *round) powerOff(forgetful bool, daemons ...*daemon) {
	for _, d := range daemons {
		d.stopGuard()
		for _, q := range r.killQEMUs(d.name) {
			if g := r.guests[q.vm]; g != nil {
				g.mayRestart, g.mayLack = true, g.mayLack || forgetful || slices.Contains(g.states, "paused")
			}
		}
	}
}

var uidLine = regexp.MustCompile(`\nUid:\s+([0-9]+)`)

// killQEMUs kills the QEMU processes of a host or, with "", all.
func (c *site) killQEMUs(host string) []qemu {
	doomed := slices.DeleteFunc(c.qemus(), func(q qemu) bool { return host != "" && q.host != host })
	for _, q := range doomed {
		proc, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", q.pid)) // it may have ended
		if uid := uidLine.FindSubmatch(proc); uid != nil && syscall.Kill(q.pid, syscall.SIGKILL) == nil {
			_ = cage.Unlimit(number(string(uid[1]))) // no daemon may be left to do it; at worst, an empty cgroup stays
		}
	}
	return doomed
}

// resumeGuests resumes the paused guests, which would neither be moved nor failed over.
func (r *round) resumeGuests(ctx context.Context) error {
	for _, name := range sortedKeys(r.guests) {
		if r.stateOf(name) == "paused" {
			if err := r.take(ctx, Step{Op: "guest-resume", Args: []string{name}}); err != nil {
				return err
			}
		}
	}
	return nil
}

// failOver takes a guest's host away until the guest runs elsewhere. A host that hangs keeps the
// old process, and must end it when it is back.
func failOver(ctx context.Context, r *round, a []string) error {
	if err := inOrder(ctx, r.repair, r.returnToService, r.checkGuests); err != nil {
		return err
	}
	vm := r.guestVMs[a[0]]
	if !settled(vm) || vm.Desired != "running" || r.guests[a[0]] == nil {
		return errSkipped
	}
	restartAfter := func(d string) error {
		_, err := r.insist(ctx, "place", "policy", "--restart-after", d)
		return err
	}
	if err := stopHost(ctx, r, []string{vm.Host, a[1]}); err != nil {
		return err
	}
	if a[1] == "crash" {
		r.powerOff(false, r.down)
	}
	if err := restartAfter("5s"); err != nil {
		return err
	}
	err := r.eventually(ctx, func() error {
		err := r.observeVMs(ctx)
		if now := r.guestVMs[a[0]]; err != nil || settled(now) && now.Host != vm.Host {
			return final(err)
		}
		return violated(uptime, "%s is down, and its VM is not failed over: %v", vm.Host, r.guestVMs[a[0]])
	})
	if err = cmp.Or(err, restartAfter("30s")); err != nil {
		return err
	}
	return inOrder(ctx, r.checkGuests, r.startHost)
}
