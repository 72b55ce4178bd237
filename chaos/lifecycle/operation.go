package lifecycle

import (
	"context"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
)

// An operation is a kind of step. It has either a plan or an event.
type operation struct {
	name     string
	args     []argument
	commands []string // of the command line, that it runs on purpose
	weight   int      // how often it is drawn, compared with the others of its round
	needs    attachment
	calls    int    // about how many calls to daemons its command makes
	after    string // an operation without which it is pointless

	protection bool // a round chooses it apart from the basic operations
	guests     bool // it needs QEMU, and only some rounds have it
	sick       bool // only scripts, episodes and rounds with sick disks or permanent failures have it, and it is in no pair of operations
	slow       bool // it is drawn at most once in a round, and then mostly interrupted

	// draw returns arguments that make sense now, or nil if there are none.
	draw func(g *generator) []string
	// plan returns the command for these arguments, or nil if their subject is gone.
	plan func(r *round, args []string) *command
	// event does something that takes more than one command, and checks its outcome.
	event func(ctx context.Context, r *round, args []string) error
}

// attachment is the state, attached or detached, in which an operation usually finds its volume.
type attachment int

const (
	either attachment = iota
	attached
	detached
)

// operations are all kinds of steps. They are listed in init, because some of them take steps.
var operations []*operation

func init() {
	operations = slices.Concat(volumeOperations(), settingOperations(), snapshotOperations(), backupOperations(),
		clusterOperations(), machineEvents(), identityEvents(), metadataEvents())
	for _, op := range slices.Concat(protectionOperations(), vmOperations(), diskOperations(), upgradeOperations(), joinOperations(), trimOperations(), indexEvents(),
		inPlaceOperations(), repositoryDamage(), backupReads(), standbyOperations(), accidents(), reusedNames(), compressionOperations()) {
		op.protection, operations = true, append(operations, op)
	}
	for _, op := range slices.Concat(runningEvents(), runningOperations()) {
		op.protection, op.guests, operations = true, true, append(operations, op)
	}
	for _, op := range slices.Concat(sickOperations(), lossEvents(), permanentFailures(), systemReverts()) {
		op.protection, op.sick, operations = true, true, append(operations, op)
	}
}

func operationNamed(name string) *operation {
	for _, op := range operations {
		if op.name == name {
			return op
		}
	}
	return nil
}

func operationNames() (names []string) {
	for _, op := range operations {
		names = append(names, op.name)
	}
	return names
}

// Commands lists the commands that the test runs, such as "volume create".
func Commands() (all []string) {
	for _, op := range operations {
		all = union(all, op.commands)
	}
	return all
}

func (op *operation) usage() string {
	words := []string{op.name}
	for _, a := range op.args {
		words = append(words, string(a))
	}
	return strings.Join(words, " ")
}

// makesVolume reports whether the operation is the first in the life of a volume.
func (op *operation) makesVolume() bool { return slices.Contains(op.args, argNew) }

// takesVolume reports whether the operation acts on a volume that exists.
func (op *operation) takesVolume() bool { return slices.Contains(op.args, argVolume) }

// beginsEvent reports whether the operation is a machine event, and not the end of an earlier one.
func (op *operation) beginsEvent() bool {
	return op.event != nil && !op.takesVolume() && op.after == ""
}

// An argument is a word of a step: one of the kinds below, or a choice such as "now|later".
type argument string

const (
	argVolume argument = "VOLUME"
	argNew    argument = "NEW" // a volume that the step makes
	argName   argument = "NAME"
	argHost   argument = "HOST"
	argNumber argument = "NUMBER"
	argSize   argument = "SIZE"
	argKey    argument = "KEY"
	argCopies argument = "1|2|3"
)

// noKey is the KEY of an unencrypted volume.
const noKey = "unencrypted"

var (
	namePattern = regexp.MustCompile(`^[a-z][a-z0-9-]{0,30}$`)
	sizePattern = regexp.MustCompile(`^[1-9][0-9]{0,3}[MG]$`)
)

func (a argument) valid(word string) bool {
	switch a {
	case argVolume, argNew, argName, argHost:
		return namePattern.MatchString(word)
	case argNumber:
		return number(word) >= 0
	case argSize:
		return sizePattern.MatchString(word)
	case argKey:
		return slices.Contains([]string{noKey, defaultKey, secondKey, rareKey}, word)
	}
	return slices.Contains(a.choices(), word)
}

func (a argument) choices() []string { return strings.Split(string(a), "|") }

// bytesOf is the value of a valid SIZE.
func bytesOf(size string) int64 {
	n := int64(number(size[:len(size)-1])) << 20
	if strings.HasSuffix(size, "G") {
		n <<= 10
	}
	return n
}

// encryption returns the flags and the model's name for a KEY.
func encryption(key string) (flags []string, name string) {
	if key == noKey {
		return nil, ""
	}
	return []string{"--encrypt=" + key}, key
}

func pick[T any](rng *rand.Rand, from []T) T { return from[rng.IntN(len(from))] }
