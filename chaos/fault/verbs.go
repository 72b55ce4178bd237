// This file lists the faults that a script can name, with their arguments and descriptions.

package fault

import (
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cairnstore/cairn/internal/sizes"
)

// These verbs need a Breaker.
const (
	Restart  Verb = "restart"   // graceful stop and restart
	Lose     Verb = "lose"      // the whole machine is down for a while, including its fencing agent
	Unplug   Verb = "unplug"    // power cut: unsynced data is lost
	Upgrade  Verb = "upgrade"   // restart with the other build
	Cut      Verb = "cut"       // all packets are dropped
	Drop     Verb = "drop"      // some packets are dropped
	Late     Verb = "delay"     // packets are delayed
	Throttle Verb = "throttle"  // bandwidth is limited
	Narrow   Verb = "narrow"    // large packets are dropped
	Reset    Verb = "reset"     // all its connections are reset
	Full     Verb = "full"      // its disks are full
	Slow     Verb = "slow"      // its disks have added latency
	SlowSync Verb = "slow-sync" // its disks accept writes at once but sync slowly
	Fail     Verb = "fail"      // its disks return I/O errors
	Flip     Verb = "flip"      // its disks flip bits
	Forget   Verb = "forget"    // its disks lose writes
	Misplace Verb = "misplace"  // its disks write to wrong offsets
	Wipe     Verb = "wipe"      // its disks are replaced by empty ones
	Rollback Verb = "rollback"  // its disks are restored to an earlier state
	Skew     Verb = "skew"      // restart with a shifted clock
	Steal    Verb = "steal"     // it takes the volume over while the old gateway keeps running
	Move     Verb = "move"      // the volume is handed over to it
	Idle     Verb = "idle"      // the clients pause
)

// These verbs need a Breaker too. The disks recover when the time is up, without a restart.
const (
	Hang       Verb = "hang"       // its disks complete nothing
	SlowRead   Verb = "slow-read"  // its disks read slowly
	Unreadable Verb = "unreadable" // its disks fail reads, but keep their data
)

// These verbs need a Breaker too. They hit the disk that holds the directory of a host or a metadata node.
const (
	SystemFull     Verb = "system-full"      // another program has filled it
	SystemSlow     Verb = "system-slow"      // it has added latency
	SystemReadOnly Verb = "system-read-only" // its file system refuses writes after an error
	SystemRollback Verb = "system-rollback"  // it is restored to an earlier state
)

// These verbs need a Breaker too. They damage what is stored, or what is read from it.
const (
	Misread       Verb = "misread"        // its disks flip bits in reads, but keep their data
	Corrupt       Verb = "corrupt"        // bits flip in the data that its disks hold
	DamageIndex   Verb = "damage-index"   // the indexes of its stores are overwritten
	DamageLog     Verb = "damage-log"     // the Raft log of a metadata node is overwritten
	FailWriteback Verb = "fail-writeback" // the kernel cannot write a store's cached pages
)

// These verbs need a Breaker too. They are accidents of a machine.
const (
	LateDisk   Verb = "late-disk"   // it starts before one of its disks appears
	WrongDisk  Verb = "wrong-disk"  // it starts with another disk in place of one of its own
	DeleteDisk Verb = "delete-disk" // the file of an open store is deleted
	SwapDisks  Verb = "swap-disks"  // it starts with two disks under each other's names
	LateKey    Verb = "late-key"    // it starts before its encryption key appears
	Readdress  Verb = "readdress"   // it reboots with another address
	Clone      Verb = "clone"       // a copy of it runs beside it
)

// NoFiles needs a Breaker too. The process cannot open files or connections, and keeps those that it has.
const NoFiles Verb = "no-files"

// All is the target that hits all processes at once.
const All = "all"

// gateway is the host that serves the volume when the fault is due.
const gateway = "gateway"

// Usage describes the syntax and meaning of a verb.
type Usage struct {
	Verb  Verb
	Lasts bool   // a duration follows the target
	How   string // an example of the argument that may follow; "" if there is none
	Means string // a one-line description
	Hosts bool   // for hosts only
	Metas bool   // for metadata nodes only

	down  bool // Keep counts the target as down
	check func(how string) bool
}

// usages lists all verbs in display order.
var usages = []Usage{
	{Verb: Kill, Means: "kill -9; its supervisor restarts it", down: true},
	{Verb: Pause, Lasts: true, Means: "freeze the process with SIGSTOP, then resume it", down: true},
	{Verb: Hold, Lasts: true, Means: "kill -9, and keep it down", down: true},
	{Verb: Restart, Means: "stop it gracefully; its supervisor restarts it", down: true},
	{Verb: Lose, Lasts: true, Hosts: true, Means: "take the whole machine down, including its fencing agent", down: true},
	{Verb: Unplug, Hosts: true, Means: "cut its power; unsynced data is lost", down: true},
	{Verb: Upgrade, Means: "restart it with the other build (--other), or switch back", down: true},
	{Verb: Cut, Lasts: true, How: "in", Means: "drop all its packets; `in`, `out`: in one direction; `one`, a name or a kind: only for those peers", down: true, check: others},
	{Verb: Drop, Lasts: true, How: "5%", Means: "drop this share of its packets", check: share},
	{Verb: Late, Lasts: true, How: "20ms", Means: "delay its packets by this time", check: length},
	{Verb: Throttle, Lasts: true, How: "2M", Means: "limit it to this many bytes per second in each direction", check: size},
	{Verb: Narrow, Lasts: true, How: "1400", Means: "drop larger packets, as on a path with a wrong MTU", down: true, check: size},
	{Verb: Reset, Means: "reset all its connections"},
	{Verb: Full, Lasts: true, Hosts: true, Means: "its disks have no space for writes", down: true},
	{Verb: Slow, Lasts: true, Hosts: true, How: "20ms", Means: "add this latency to its disks", check: length},
	{Verb: SlowSync, Lasts: true, Hosts: true, How: "300ms", Means: "add this latency to its disks' syncs", check: length},
	{Verb: SlowRead, Lasts: true, Hosts: true, How: "100ms", Means: "add this latency to its disks' reads", check: length},
	{Verb: Hang, Lasts: true, Hosts: true, How: "sync", Means: "its disks complete nothing until the time is up; `read`, `write`, `sync`: only those hang", down: true, check: oneOf("read", "write", "sync")},
	{Verb: Unreadable, Lasts: true, Hosts: true, How: "0..64M", Means: "its disks fail all reads, or those in this range of bytes, and then work again", down: true, check: byteRange},
	{Verb: Fail, Lasts: true, Hosts: true, How: "write", Means: "its disks fail `read`, `write` or `sync` with an I/O error; then its process restarts", down: true, check: oneOf("read", "write", "sync")},
	{Verb: Flip, Lasts: true, Hosts: true, How: "1%", Means: "its disks flip one bit in this share of writes", check: share},
	{Verb: Forget, Lasts: true, Hosts: true, How: "1%", Means: "its disks acknowledge but drop this share of writes", check: share},
	{Verb: Misplace, Lasts: true, Hosts: true, How: "1%", Means: "its disks misdirect this share of writes to another offset", check: share},
	{Verb: Misread, Lasts: true, Hosts: true, How: "1%", Means: "its disks flip one bit in this share of reads, but keep their data", check: share},
	{Verb: Corrupt, Hosts: true, How: "1%", Means: "flip one bit in this share of the data blocks that its stores hold", check: share},
	{Verb: DamageIndex, Hosts: true, Means: "overwrite the indexes of its stores while it runs", down: true},
	{Verb: DamageLog, Metas: true, Means: "kill -9, and overwrite its Raft log", down: true},
	{Verb: FailWriteback, Lasts: true, Hosts: true, Means: "the kernel fails to write a store's new blocks, and keeps them cached as clean; then its process is killed", down: true},
	{Verb: SystemFull, Lasts: true, How: "40M", Means: "fill its system disk completely, or until this many bytes are free", down: true, check: size},
	{Verb: SystemSlow, Lasts: true, How: "50ms", Means: "add this latency to its system disk", down: true, check: length},
	{Verb: SystemReadOnly, Lasts: true, Means: "its system disk turns read-only; then its processes are killed and the disk is mounted again", down: true},
	{Verb: NoFiles, Lasts: true, Means: "lower its limit of open files, so that it can open no further file or connection", down: true},
	{Verb: Wipe, Hosts: true, Means: "replace its disks with empty ones", down: true},
	{Verb: Rollback, Lasts: true, Hosts: true, How: "machine", Means: "copy its disks, and restore the copy after this time; `machine`: also restore the host's own state about them", down: true, check: oneOf("machine")},
	{Verb: SystemRollback, Lasts: true, Means: "copy its system disk, and reboot its machine from the copy after this time; its stores keep their data", down: true},
	{Verb: LateDisk, Lasts: true, Hosts: true, Means: "restart it without its first disk, which appears after this time", down: true},
	{Verb: WrongDisk, Lasts: true, Hosts: true, How: "foreign", Means: "restart it with a `foreign`, `blank` or `shrunk` disk in place of its first, which returns after this time", down: true, check: oneOf("foreign", "blank", "shrunk")},
	{Verb: DeleteDisk, Lasts: true, Hosts: true, Means: "delete the file of its first store while it runs, and replace its disks after this time", down: true},
	{Verb: SwapDisks, Hosts: true, Means: "restart it with two disks under each other's names", down: true},
	{Verb: LateKey, Lasts: true, Hosts: true, Means: "restart it without its default encryption key, which appears after this time", down: true},
	{Verb: Readdress, Hosts: true, Means: "reboot its machine with another IP address", down: true},
	{Verb: Clone, Lasts: true, Hosts: true, Means: "run a new host with a copy of its disks beside it, and then remove that host"},
	{Verb: Skew, How: "1h", Means: "restart it with its monotonic clock ahead by this time", down: true, check: length},
	{Verb: Steal, Hosts: true, Means: "it takes the volume over while the old gateway keeps running"},
	{Verb: Move, Hosts: true, Means: "hand the volume over to it"},
	{Verb: Idle, Lasts: true, Hosts: true, Means: "pause the blocks load, on whichever host, so that other faults hit a fully flushed volume"},
}

// Usages lists the verbs of a script.
func Usages() []Usage { return slices.Clone(usages) }

// String returns an example of the verb as it is written in a script.
func (u Usage) String() string {
	s := string(u.Verb) + " host"
	if u.Metas {
		s = string(u.Verb) + " meta"
	}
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

func byteRange(how string) bool { _, _, ok := Range(how); return ok }

// Range parses a range of bytes that is not empty, such as 16M..32M. It excludes its end.
func Range(how string) (from, to int64, ok bool) {
	first, last, _ := strings.Cut(how, "..")
	start, _, startOK := sizes.Parse(first)
	to, ok = Size(last)
	return int64(start), to, ok && startOK && int64(start) < to
}

// Share parses a percentage above 0 and up to 100, and returns it as a fraction.
func Share(how string) (float64, bool) {
	text, ok := strings.CutSuffix(how, "%")
	f, err := strconv.ParseFloat(text, 64)
	return f / 100, ok && err == nil && f > 0 && f <= 100
}

// Size parses a positive number of bytes with an optional unit.
func Size(how string) (int64, bool) {
	n, _, ok := sizes.Parse(how)
	return int64(n), ok && n > 0
}
