package fault

import (
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cairnstore/cairn/proto/sizes"
)

// The verbs beyond processes. Only a Breaker does them.
const (
	Restart  Verb = "restart"   // asked to end, and started again
	Lose     Verb = "lose"      // the machine is gone for a while, its guard too
	Unplug   Verb = "unplug"    // power cut: what its disks have not synced is gone
	Upgrade  Verb = "upgrade"   // started again as the other build
	Cut      Verb = "cut"       // no packets
	Drop     Verb = "drop"      // some packets are lost
	Late     Verb = "delay"     // packets come late
	Throttle Verb = "throttle"  // few bytes a second
	Narrow   Verb = "narrow"    // long packets vanish
	Reset    Verb = "reset"     // all its connections are reset
	Full     Verb = "full"      // its disks have no room
	Slow     Verb = "slow"      // its disks answer late
	SlowSync Verb = "slow-sync" // its disks take writes at once, and long to make them durable
	Fail     Verb = "fail"      // its disks answer with an error
	Flip     Verb = "flip"      // its disks get a bit wrong
	Forget   Verb = "forget"    // its disks lose writes
	Misplace Verb = "misplace"  // its disks write elsewhere
	Wipe     Verb = "wipe"      // its disks are replaced by empty ones
	Rollback Verb = "rollback"  // its disks are put back as they were
	Skew     Verb = "skew"      // started again with a clock that is off
	Steal    Verb = "steal"     // it takes the volume over, while the old gateway goes on
	Move     Verb = "move"      // the volume is handed over to it
	Idle     Verb = "idle"      // the clients do nothing
)

// All is the target of everything at once.
const All = "all"

// gateway is the host that serves the volume when the fault is due.
const gateway = "gateway"

// Usage says how a verb is written.
type Usage struct {
	Verb  Verb
	Lasts bool   // a time follows the target
	How   string // what may follow that, as an example; "": nothing
	Means string // what it does, in one line
	Hosts bool   // for hosts only

	down  bool // Keep counts whom it hits as down
	check func(how string) bool
}

// usages are all verbs, in the order people read them.
var usages = []Usage{
	{Verb: Kill, Means: "kill -9; its supervisor starts it again", down: true},
	{Verb: Pause, Lasts: true, Means: "stop the process, and let it go on", down: true},
	{Verb: Hold, Lasts: true, Means: "kill -9, and keep it down", down: true},
	{Verb: Restart, Means: "ask it to end; its supervisor starts it again", down: true},
	{Verb: Lose, Lasts: true, Hosts: true, Means: "the whole machine is gone, its guard too", down: true},
	{Verb: Unplug, Hosts: true, Means: "cut its power: what its disks have not synced is gone", down: true},
	{Verb: Upgrade, Means: "start it again as the other build (--other), or back", down: true},
	{Verb: Cut, Lasts: true, How: "in", Means: "no packet reaches or leaves it; `in`, `out`: one way; `one`, a name or a kind: only to such others", down: true, check: others},
	{Verb: Drop, Lasts: true, How: "5%", Means: "so many of its packets are lost", check: share},
	{Verb: Late, Lasts: true, How: "20ms", Means: "its packets come so much later", check: length},
	{Verb: Throttle, Lasts: true, How: "2M", Means: "so many bytes a second pass, in each direction", check: size},
	{Verb: Narrow, Lasts: true, How: "1400", Means: "longer packets vanish, as on a path with a wrong MTU", down: true, check: size},
	{Verb: Reset, Means: "all its connections are reset"},
	{Verb: Full, Lasts: true, Hosts: true, Means: "its disks have no room for writes", down: true},
	{Verb: Slow, Lasts: true, Hosts: true, How: "20ms", Means: "its disks answer so much later", check: length},
	{Verb: SlowSync, Lasts: true, Hosts: true, How: "300ms", Means: "its disks take so much longer to sync", check: length},
	{Verb: Fail, Lasts: true, Hosts: true, How: "write", Means: "its disks answer `read`, `write` or `sync` with an I/O error; then its process starts again", down: true, check: oneOf("read", "write", "sync")},
	{Verb: Flip, Lasts: true, Hosts: true, How: "1%", Means: "its disks get one bit wrong in so many writes", check: share},
	{Verb: Forget, Lasts: true, Hosts: true, How: "1%", Means: "its disks lose so many writes, and say they are done", check: share},
	{Verb: Misplace, Lasts: true, Hosts: true, How: "1%", Means: "its disks do so many writes at another place", check: share},
	{Verb: Wipe, Hosts: true, Means: "replace its disks by empty ones", down: true},
	{Verb: Rollback, Lasts: true, Hosts: true, How: "machine", Means: "copy its disks, and put them back as they were so much later; `machine`: with all that it knows of them", down: true, check: oneOf("machine")},
	{Verb: Skew, How: "1h", Means: "start it again with its steady clock so far ahead", down: true, check: length},
	{Verb: Steal, Hosts: true, Means: "it takes the volume over, while the old gateway goes on"},
	{Verb: Move, Hosts: true, Means: "the volume is handed over to it"},
	{Verb: Idle, Lasts: true, Hosts: true, Means: "the load blocks rests, wherever it is served: other faults meet a volume that has flushed all"},
}

// Usages lists the verbs of a script.
func Usages() []Usage { return slices.Clone(usages) }

// String is the verb as a script has it, with examples.
func (u Usage) String() string {
	s := string(u.Verb) + " host"
	if u.Lasts {
		s += " 5s"
	}
	if u.How != "" {
		s += " " + u.How
	}
	return s
}

func usageOf(v Verb) (Usage, bool) {
	i := slices.IndexFunc(usages, func(u Usage) bool { return u.Verb == v })
	if i < 0 {
		return Usage{}, false
	}
	return usages[i], true
}

func oneOf(words ...string) func(string) bool {
	return func(how string) bool { return slices.Contains(words, how) }
}

func others(how string) bool {
	kind, _, _ := strings.Cut(how, "-")
	return oneOf("in", "out", "one")(how) || kind == KindHost || kind == KindMeta
}

func share(how string) bool { _, ok := Share(how); return ok }

func length(how string) bool {
	d, err := time.ParseDuration(how)
	return err == nil && d > 0 && d <= maxTime
}

func size(how string) bool { _, ok := Size(how); return ok }

// Share reads a percentage above 0 and up to 100 as a part of 1.
func Share(how string) (float64, bool) {
	text, ok := strings.CutSuffix(how, "%")
	f, err := strconv.ParseFloat(text, 64)
	return f / 100, ok && err == nil && f > 0 && f <= 100
}

// Size reads a number of bytes above 0, with a unit or not.
func Size(how string) (int64, bool) {
	n, _, ok := sizes.Parse(how)
	return int64(n), ok && n > 0
}
