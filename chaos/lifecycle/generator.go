package lifecycle

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"time"
)

// This file generates the random steps of a round.

// Limits on the objects in a round. With few volumes, many operations act on the same one.
const (
	maxVolumes   = 4
	maxSnapshots = 3
	maxBackups   = 4
	maxEvents    = 6 // in all: a machine event takes as long as fifty commands
	maxSlow      = 4 // likewise
)

// A generator draws the steps of one round from a seed, and from the state that they lead to.
//
// Each round has only some of the operations, keys and numbers of replicas (swarm testing, Groce
// et al., 2012). A fault that needs four particular steps in a row is then likely in some rounds,
// where it would be unlikely in all.
type generator struct {
	*round
	rng       *rand.Rand
	enabled   []*operation
	keys      []string
	replicas  []string
	interrupt float64 // the share of commands that is interrupted
	names     int
	events    int
	slow      []*operation // those that were drawn
	queue     []Step
	episode   episode

	compressAt int // the step from which "compress" is due; 0 for never
}

// essential operations are in every round.
var essential = []string{"create", "attach", "detach", "rm", "undelete", "verify"}

func newGenerator(r *round, seed, number uint64) (*generator, Shape) {
	g := &generator{round: r, rng: rand.New(rand.NewPCG(seed, number))}
	shape := pick(g.rng, []Shape{{4, 1, 2, "1G"}, {4, 1, 1, "1G"}, {4, 1, 1, "1G"}, {3, 1, 2, "1G"}, {3, 1, 1, smallStore}, {3, 1, 1, "1G"}, {1, 1, 2, "1G"}})
	g.keys = pick(g.rng, [][]string{{noKey}, {defaultKey, secondKey}, {noKey, defaultKey, secondKey}, {noKey, defaultKey, secondKey}})
	g.replicas = pick(g.rng, [][]string{{"3"}, {"2", "3"}, {"1", "2", "3"}, {"1", "2", "3"}})
	if shape.Hosts == 1 {
		g.replicas = []string{"1"}
	}
	g.interrupt = pick(g.rng, []float64{0, 0.15, 0.4})
	share := pick(g.rng, []float64{0.2, 0.5, 0.9})
	chosen := slices.Clone(essential)
	if shape.StoreSize == smallStore {
		chosen = append(chosen, "fill")
	}
	var events []string
	for _, op := range operations {
		switch {
		case op.protection:
		case op.beginsEvent() && op.name != "fill":
			events = append(events, op.name)
		case op.plan != nil && g.chance(share):
			chosen = append(chosen, op.name)
		}
	}
	for range pick(g.rng, []int{1, 1, 2, 3, 4}) {
		chosen = append(chosen, pick(g.rng, events))
	}
	if shape.Hosts >= 3 && (slices.Contains(chosen, "replace-meta") || g.chance(0.1)) { // three nodes cost much CPU time when idle
		shape.Metas, chosen = 3, append(chosen, g.oneOf("meta-backup", "readdress"))
	}
	chosen = append(chosen, protectionOfRound(seed, number)...)
	if r.alwaysGuests && shape.Hosts < 3 {
		shape.Hosts = 3
	}
	if r.hasQEMU && shape.Hosts >= 3 {
		var more []string
		more, g.queue = guestsOfRound(seed, number, r.alwaysGuests)
		chosen = append(chosen, more...)
	}
	g.enabled = withPartners(chosen)
	return g, shape
}

// protectionOfRound chooses among the operations that are marked as protection. It has its own random numbers,
// so that the other choices of a seed stay the same whatever is added here.
func protectionOfRound(seed, number uint64) (chosen []string) {
	rng := rand.New(rand.NewPCG(^seed, number))
	share := pick(rng, []float64{0, 0, 0.3, 0.7})
	for _, op := range operations {
		if op.protection && !op.guests && !op.sick && rng.Float64() < share {
			chosen = append(chosen, op.name)
		}
	}
	if slices.Contains(chosen, "task-backup") {
		chosen = append(chosen, "restore", "backup-rm")
	}
	return chosen
}

// withPartners returns the chosen operations, their prerequisites, and the events that end the
// faults they start.
func withPartners(chosen []string) (enabled []*operation) {
	for range 2 { // the longest chains are like flatten, clone, snapshot
		for _, op := range operations {
			if slices.Contains(chosen, op.name) && op.after != "" {
				chosen = union(chosen, []string{op.after})
			}
			if op.event != nil && slices.Contains(chosen, op.after) {
				chosen = union(chosen, []string{op.name})
			}
		}
	}
	return slices.DeleteFunc(slices.Clone(operations), func(op *operation) bool { return !slices.Contains(chosen, op.name) })
}

// next returns the next step.
func (g *generator) next() Step {
	if len(g.queue) == 0 {
		g.queueEpisode()
	}
	if len(g.queue) == 0 {
		g.queueCompression()
	}
	for len(g.queue) == 0 {
		op := g.operation()
		if args := op.draw(g); args != nil && g.affords(op) {
			g.prepare(op, args)
			g.queue = append(g.queue, Step{op.name, args, g.interruption(op)})
		}
	}
	step := g.queue[0]
	g.queue = g.queue[1:]
	return step
}

// nextFor returns the next step of a round that is to cover a pair of operations. The second is not
// drawn until the first has succeeded, because it may stand in its way, as a snapshot does for a shrink.
// With prepared, the first in turn waits for what the second needs: a shrink, a backup, and then the undo.
func (g *generator) nextFor(first, second string, prepared bool) Step {
	chosen := slices.Concat(essential, []string{first, "rm-now"})
	if needed := operationNamed(second).after; prepared && needed != "" && g.coverage.count(needed).Done < 2 {
		chosen = slices.Concat(essential, []string{needed, "rm-now"})
	} else if g.coverage.count(first).Done > 0 { // without new volumes, removals make room for clones and restores
		chosen = append(slices.DeleteFunc(chosen, func(name string) bool { return name == "create" }), second)
	}
	g.enabled = withPartners(chosen)
	if len(g.queue) == 0 && g.chance(0.5) {
		g.steer(operationNamed(first), operationNamed(second))
	}
	return g.next()
}

// steer looks for a volume that suits the second operation, and queues the one that it needs next.
func (g *generator) steer(first, second *operation) {
	if (second.name == "shrink" || second.after == "shrink") && g.queueShrink(first, second) {
		return
	}
	op, args := second, second.draw(g)
	if args == nil {
		return
	}
	if id := args[0]; !slices.Contains(g.coverage.history[id], first.name) {
		if op, args = first, first.draw(g); args == nil || args[0] != id {
			return
		}
	}
	g.prepare(op, args)
	g.queue = append(g.queue, Step{Op: op.name, Args: args})
}

// queueShrink shrinks a volume that has had the first operation, and then queues the second. The volume
// grows first, because an earlier shrink or its snapshots often leave nothing to cut off.
func (g *generator) queueShrink(first, second *operation) bool {
	id := g.volume(func(id string, v *volume) bool {
		return v.shrunkFrom == 0 && slices.Contains(g.coverage.history[id], first.name)
	})
	if id == "" {
		return false
	}
	g.queue = append(g.queue, Step{Op: "grow", Args: []string{id, "192M"}}, Step{Op: "shrink", Args: []string{id, "128M"}})
	if second.name != "shrink" {
		g.queue = append(g.queue, Step{Op: second.name, Args: []string{id}})
	}
	return true
}

// affords counts a machine event or a slow command against the round's limits.
func (g *generator) affords(op *operation) bool {
	if op.slow {
		if len(g.slow) == maxSlow || slices.Contains(g.slow, op) {
			return false
		}
		g.slow = append(g.slow, op)
	}
	if op.beginsEvent() {
		g.events++
	}
	return !op.beginsEvent() || g.events <= maxEvents
}

func (g *generator) operation() *operation {
	if len(g.model.volumes) == 0 && !g.impaired() {
		return operationNamed("create")
	}
	total := 0
	for _, op := range g.enabled {
		total += op.weight
	}
	n := g.rng.IntN(total)
	for _, op := range g.enabled {
		if n -= op.weight; n < 0 {
			return op
		}
	}
	panic("the weights do not add up")
}

// prepare queues a guest's writes before an operation, and attaches or detaches its volume.
func (g *generator) prepare(op *operation, args []string) {
	id := g.volume(nil)
	if len(op.args) > 0 && op.args[0] == argVolume {
		id = args[0]
	}
	v := g.usable(id)
	if v == nil || len(g.inService()) == 0 {
		return
	}
	isAttached := g.holder(id) != ""
	if !isAttached && (op.needs == attached || len(v.contents) == 0 || g.chance(0.15)) {
		g.queue, isAttached = append(g.queue, Step{Op: "attach", Args: []string{id, g.host()}}), true
	}
	if isAttached && (len(v.contents) == 0 || g.chance(0.7)) {
		g.queue = append(g.queue, Step{Op: "write", Args: []string{id, g.number(1_000_000)}})
	}
	if isAttached && op.needs == detached && g.chance(0.9) {
		g.queue = append(g.queue, Step{Op: "detach", Args: []string{id, "flush"}})
	}
}

func (g *generator) interruption(op *operation) *Interrupt {
	share := g.interrupt
	if op.slow && g.sick == nil {
		share = 0.9
	}
	if op.plan == nil || g.episode.usual != nil || !g.chance(share) { // an interrupted command does not wait for its record
		return nil
	}
	how := pick(g.rng, []string{ctrlC, ctrlC, ctrlC, kill, kill, kill, lostReply, lostReply, lostReply, crash})
	after := pick(g.rng, []time.Duration{0, 0, 300 * time.Microsecond, time.Millisecond, 3 * time.Millisecond, 10 * time.Millisecond})
	return &Interrupt{How: how, Call: 1 + g.rng.IntN(max(2, op.calls)), After: after, Repeat: g.chance(0.5)}
}

func (g *generator) chance(p float64) bool   { return g.rng.Float64() < p }
func (g *generator) number(below int) string { return strconv.Itoa(g.rng.IntN(below)) }
func (g *generator) oneOf(words ...string) string {
	if len(words) == 0 {
		return ""
	}
	return pick(g.rng, words)
}

// name returns a name that the round has not used.
func (g *generator) name(prefix string) string {
	g.names++
	return fmt.Sprint(prefix, g.names)
}

// newVolume returns the name for one more volume, or "" if there are enough.
func (g *generator) newVolume() string {
	if len(g.model.volumes) >= maxVolumes {
		return ""
	}
	return g.name("v")
}

// volume returns a usable volume that has a property, or "".
func (g *generator) volume(has func(id string, v *volume) bool) string {
	return g.among(func(id string) bool {
		v := g.usable(id)
		return v != nil && (has == nil || has(id, v))
	})
}

// among returns any volume of the model that fits, or "".
func (g *generator) among(fits func(id string) bool) string {
	return g.oneOf(slices.DeleteFunc(sortedKeys(g.model.volumes), func(id string) bool { return !fits(id) })...)
}

// snapshot returns a usable volume and one of its snapshots, or "".
func (g *generator) snapshot() (id, name string) {
	if id = g.volume(func(_ string, v *volume) bool { return len(v.snapshots) > 0 }); id != "" {
		name = g.oneOf(sortedKeys(g.model.volumes[id].snapshots)...)
	}
	return id, name
}

func (g *generator) host() string { return g.oneOf(g.inService()...) }
func (g *generator) key() string  { return g.oneOf(g.keys...) }
func (g *generator) size() string { return g.oneOf("64M", "96M", "128M", "128M") }

// anyVolume draws the arguments of an operation that takes any volume and nothing else.
func anyVolume(g *generator) []string { return all(g.volume(nil)) }

// all returns the words, or nil if one of them could not be drawn.
func all(words ...string) []string {
	if slices.Contains(words, "") {
		return nil
	}
	return append([]string{}, words...)
}

// when returns a value if a condition holds, and otherwise nil.
func when[T []string | *command](condition bool, value T) T {
	if !condition {
		return nil
	}
	return value
}
