// Package scenario parses the description of a chaos run: the client loads, the faults, and the
// guarantees to test. It also contains the built-in scenarios. Package chaos/storm runs them.
package scenario

import (
	"cmp"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cairnstore/cairn/chaos/cluster"
	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/proto/status"
)

// Scenario describes a run. Each line of its text is a fault rule as in fault.Script, or one of
// these:
//
//	# Do clients notice when hosts crash?   the first comment is the scenario's question
//	hosts 3                                 number of hosts; "metas 3" for metadata nodes
//	volume 256M 3                           size and replica count; "encrypted" may follow
//	disks used no-discard                   the stores start full of old data, and ignore discards
//	load blocks 2000                        a client load, and its rate per second
//	load exec ./my-test --fast              a shell command that uses a volume of its own
//	verify exec ./my-check                  and one that checks that volume afterwards
//	check P1 P5 P7                          the guarantees that the run must test
//	need 1000 operations                    minimum operations (or faults) for a valid run
//	patience 10s                            timeout for requests of the blocks load
//	for 1m                                  length of a round
//	lasts 30s                               its least length, if the faults end earlier
//	then restart host-2                     a fault that waits until the previous one is over and the cluster is healthy
//	play crashes network                    play rounds of other scenarios in turn
//	seed 7                                  the seed, unless the run has another
//	round                                   the loads and faults that follow are those of another round
type Scenario struct {
	Name      string
	Question  string
	Text      string
	Hosts     int
	Metas     int
	Bytes     uint64 // of the volume
	Copies    int
	Encrypted bool
	Loads     []Load
	Check     []string // P1 to P10
	Ops       int      // minimum number of operations
	Faults    int      // minimum number of faults
	For       time.Duration
	Lasts     time.Duration
	Patience  time.Duration // 0 means one minute
	Play      []string
	Script    fault.Script
	InTurn    bool // the rules have no times; each waits for the previous one
	Again     bool // the rules repeat until the time is up
	Disks     cluster.Disks
	Verify    string      // the command that checks the volume of the load exec
	Seed      *uint64     // nil if it names none
	Later     []*Scenario // the rounds after this one
}

// Load is one kind of client.
type Load struct {
	Kind    string // one of Loads
	Rate    int    // per second; 0 means the load's default
	Command string // of exec
}

// Loads lists the kinds of client, each with its description.
var Loads = [][2]string{
	{"blocks", "overlapping reads and writes of all sizes, trims, zeroes, flushes and FUA, over several connections"},
	{"snapshots", "takes snapshots under load, reads each snapshot and a clone of it, and grows the volume"},
	{"lifecycle", "shrinks, backs up, restores, clones, undeletes and rolls back other volumes, and reads them after each step"},
	{"metadata", "creates, changes and lists volumes with the command line, and retries failed commands"},
	{"fill", "writes to other volumes until the stores are full, overwrites data after a snapshot, and removes the volumes"},
	{"protocol", "acts as a gateway towards stores and metadata, and checks that each keeps what it acknowledged"},
	{"fio", "fio writes and verifies, through QEMU's NBD client"},
	{"vms", "migrates, stops and starts VMs without a guest OS, on hosts with capacity for one VM each"},
	{"guest", "a VM whose databases, on ext4 and XFS, commit transactions"},
	{"exec", "your own program, on a volume of its own"},
}

// Guarantees lists the guarantees that a run can check: the ID, then "name: summary".
var Guarantees = [][2]string{
	{"P1", "consistency: completed reads and writes of a block are linearizable"},
	{"P2", "durability: flushed writes survive a power loss"},
	{"P3", "crash consistency: no block is torn or holds data that was never written"},
	{"P4", "single writer: a gateway that lost a volume can no longer write or read it"},
	{"P5", "no stale reads: every in-sync replica has the latest data"},
	{"P6", "integrity: corruption is detected, bypassed and repaired"},
	{"P7", "availability: after a single failure, clients wait and see no error"},
	{"P8", "idempotent commands: the metadata is linearizable, and retries are safe"},
	{"P9", "no split brain: a VM never runs on two hosts"},
	{"P10", "confidentiality: the disks of an encrypted volume reveal neither its blocks nor which of them are equal"},
}

// Defaults and limits.
const (
	defaultBytes = 256 << 20
	minBytes     = 128 << 20
	maxHosts     = 16
	maxText      = 1 << 20
)

// Parse parses a scenario. Errors are of kind Invalid and name the line.
func Parse(name, text string) (*Scenario, error) {
	if len(text) > maxText {
		return nil, status.Errorf(status.Invalid, "the scenario has %d bytes; the limit is %d", len(text), maxText)
	}
	var s *Scenario
	for before, section := range sections(text) {
		r, err := parseRound(name, section, s)
		if err != nil { // again, so that the error has the line's number in the whole text
			_, err = parseRound(name, strings.Repeat("\n", before)+section, s)
			return nil, err
		}
		if s == nil {
			s, r.Text = r, text
		} else if s.Later = append(s.Later, r); len(s.Play) > 0 {
			return nil, status.Errorf(status.Invalid, "a scenario that plays others cannot have rounds of its own: remove the round lines, or the play line")
		}
	}
	return s, nil
}

// sections yields the text of each round, with the number of lines before it.
func sections(text string) iter.Seq2[int, string] {
	return func(yield func(int, string) bool) {
		start, at, before, n := 0, 0, 0, 0
		for line := range strings.Lines(text) {
			n++
			if code, _, _ := strings.Cut(line, "#"); strings.TrimSpace(code) == "round" {
				if !yield(before, text[start:at]) {
					return
				}
				start, before = at+len(line), n
			}
			at += len(line)
		}
		yield(before, text[start:])
	}
}

// runLines describe the whole run, so they belong before the first round line.
var runLines = []string{"hosts", "metas", "volume", "disks", "check", "need", "play", "seed"}

// faultLines belong to a fault.Script.
var faultLines = []string{"at", "every", "keep"}

// asTimed turns the words of a then line into a line of a fault.Script.
func asTimed(words []string) string { return "at 0s " + strings.Join(words[1:], " ") }

// parseRound parses the first round, or one that follows first.
func parseRound(name, text string, first *Scenario) (*Scenario, error) {
	s := &Scenario{Name: name}
	if first != nil {
		s.Hosts, s.Metas, s.Bytes, s.Copies = first.Hosts, first.Metas, first.Bytes, first.Copies
	}
	var faults strings.Builder // keeps the original line numbers
	n, turns := 0, 0
	for line := range strings.Lines(text) {
		n++
		code, comment, _ := strings.Cut(line, "#")
		words := strings.Fields(code)
		own, err := true, error(nil)
		switch {
		case len(words) == 0:
			s.Question = cmp.Or(s.Question, strings.TrimSpace(comment))
		case first != nil && slices.Contains(runLines, words[0]):
			err = fmt.Errorf("all rounds share this: write it before the first round line")
		case words[0] == "verify" || len(words) > 1 && words[0] == "load" && words[1] == "exec":
			err = s.setCommand(words, line)
		case words[0] == "then": // checked alone, so that the error quotes the line as it was written
			_, err = fault.Parse(asTimed(words))
			own, err = false, errors.Unwrap(err)
		case slices.Contains(faultLines, words[0]):
			own = false
		default:
			err = s.set(words)
		}
		switch {
		case err != nil:
			return nil, status.Errorf(status.Invalid, "line %d, %q: %w", n, strings.Join(words, " "), err)
		case own:
		case words[0] == "then":
			turns++
			faults.WriteString(asTimed(words))
		default:
			faults.WriteString(strings.TrimSpace(code))
		}
		faults.WriteByte('\n')
	}
	var err error
	if s.Script, err = fault.Parse(faults.String()); err != nil {
		return nil, err
	}
	if s.InTurn = turns > 0; s.InTurn && turns < len(s.Script.Rules) {
		return nil, status.Errorf(status.Invalid, "cannot mix sequential and timed faults: write then before all of them, or before none")
	}
	return s, s.complete()
}

// setCommand applies a line that ends with a shell command, whose quotes and comments are the shell's.
func (s *Scenario) setCommand(words []string, line string) error {
	if len(words) < 3 || words[1] != "exec" {
		return fmt.Errorf("expected %s exec PROGRAM [ARGS]", words[0])
	}
	_, command, _ := strings.Cut(line, "exec")
	command = strings.TrimSpace(command)
	if _, has := s.Has("exec"); words[0] == "load" && !has {
		s.Loads = append(s.Loads, Load{Kind: "exec", Command: command})
	} else if words[0] == "verify" && s.Verify == "" {
		s.Verify = command
	} else {
		return fmt.Errorf("a round has only one such line: join the commands with &&")
	}
	return nil
}

// set applies a scenario directive.
func (s *Scenario) set(words []string) (err error) {
	args := words[1:]
	switch words[0] {
	case "hosts":
		s.Hosts, err = number(args, 1, maxHosts)
	case "metas":
		if s.Metas, err = number(args, 1, 5); err == nil && s.Metas%2 == 0 {
			err = fmt.Errorf("the number of metadata nodes must be 1, 3 or 5")
		}
	case "volume":
		err = s.setVolume(args)
	case "disks":
		err = s.setDisks(args)
	case "load":
		err = s.addLoad(args)
	case "check":
		err = s.addGuarantees(args)
	case "need":
		err = s.setNeed(args)
	case "for":
		s.For, err = length(words)
	case "lasts":
		s.Lasts, err = length(words)
	case "patience":
		s.Patience, err = length(words)
	case "seed":
		seed, bad := strconv.ParseUint(strings.Join(args, " "), 10, 64)
		if s.Seed = &seed; bad != nil {
			err = fmt.Errorf("expected a number, as in seed 7")
		}
	case "play":
		if s.Play = args; len(args) == 0 {
			err = fmt.Errorf("name the scenarios to play")
		}
	default:
		err = fmt.Errorf("a line begins with at, every, then, keep, for, lasts, patience, load, verify, round, %s", strings.Join(runLines, ", "))
	}
	return err
}

func length(words []string) (time.Duration, error) {
	if len(words) == 2 {
		if d, err := time.ParseDuration(words[1]); err == nil && d >= time.Second && d <= time.Hour {
			return d, nil
		}
	}
	return 0, fmt.Errorf("expected a duration from 1s to 1h, as in %s 1m", words[0])
}

func number(args []string, from, to int) (int, error) {
	if len(args) == 1 {
		if n, err := strconv.Atoi(args[0]); err == nil && n >= from && n <= to {
			return n, nil
		}
	}
	return 0, fmt.Errorf("expected a number from %d to %d", from, to)
}

func (s *Scenario) setVolume(args []string) error {
	if s.Encrypted = len(args) == 3 && args[2] == "encrypted"; len(args) == 2 || s.Encrypted {
		n, err := strconv.Atoi(args[1])
		if bytes, ok := fault.Size(args[0]); ok && err == nil && bytes >= minBytes && n >= 1 && n <= 5 {
			s.Bytes, s.Copies = uint64(bytes), n
			return nil
		}
	}
	return fmt.Errorf("expected a size of at least 128M and 1 to 5 replicas, as in volume 256M 3, optionally followed by encrypted")
}

func (s *Scenario) setDisks(args []string) error {
	if len(args) == 0 || slices.ContainsFunc(args, func(a string) bool { return a != "used" && a != "no-discard" }) {
		return fmt.Errorf("expected used, no-discard or both, as in disks used no-discard")
	}
	s.Disks.Used = s.Disks.Used || slices.Contains(args, "used")
	s.Disks.NoDiscard = s.Disks.NoDiscard || slices.Contains(args, "no-discard")
	return nil
}

func (s *Scenario) addLoad(args []string) (err error) {
	var kinds []string
	for _, l := range Loads {
		kinds = append(kinds, l[0])
	}
	if len(args) < 1 || len(args) > 2 || !slices.Contains(kinds, args[0]) {
		return fmt.Errorf("the loads are %s", strings.Join(kinds, ", "))
	}
	l := Load{Kind: args[0]}
	if len(args) == 2 {
		if l.Rate, err = number(args[1:], 1, 100_000); err != nil {
			return fmt.Errorf("invalid rate: %w (operations per second)", err)
		}
	}
	if slices.ContainsFunc(s.Loads, func(o Load) bool { return o.Kind == l.Kind }) {
		return fmt.Errorf("duplicate load")
	}
	s.Loads = append(s.Loads, l)
	return nil
}

func (s *Scenario) addGuarantees(args []string) error {
	for _, a := range args {
		if !slices.ContainsFunc(Guarantees, func(p [2]string) bool { return p[0] == a }) {
			return fmt.Errorf("unknown guarantee %q: use P1 to P%d", a, len(Guarantees))
		}
		if !slices.Contains(s.Check, a) {
			s.Check = append(s.Check, a)
		}
	}
	return nil
}

func (s *Scenario) setNeed(args []string) error {
	if len(args) == 2 {
		n, err := strconv.Atoi(args[0])
		switch {
		case err != nil || n < 1:
		case args[1] == "operations":
			s.Ops = n
			return nil
		case args[1] == "faults":
			s.Faults = n
			return nil
		}
	}
	return fmt.Errorf("expected need NUMBER operations, or need NUMBER faults")
}

// complete applies defaults and validates the scenario as a whole.
func (s *Scenario) complete() error {
	if len(s.Play) > 0 && (len(s.Script.Rules) > 0 || len(s.Loads) > 0) {
		return status.Errorf(status.Invalid, "a scenario that plays others cannot have its own faults or loads: remove them, or the play line")
	}
	s.Hosts, s.Metas = cmp.Or(s.Hosts, 3), cmp.Or(s.Metas, 3)
	s.Bytes, s.Copies = cmp.Or(s.Bytes, defaultBytes), cmp.Or(s.Copies, min(3, s.Hosts))
	if s.InTurn && s.Lasts > 0 {
		return status.Errorf(status.Invalid, "lasts applies to timed faults: with then, write for to repeat the faults")
	}
	if s.InTurn {
		s.Again = s.For > 0
		s.For = cmp.Or(s.For, time.Hour) // without a length, it ends after its last fault
	}
	s.For = cmp.Or(s.For, max(s.Lasts, time.Minute))
	s.Ops, s.Faults = cmp.Or(s.Ops, 1000), cmp.Or(s.Faults, 1)
	if len(s.Loads) == 0 {
		s.Loads = []Load{{Kind: "blocks"}}
	}
	if _, fills := s.Has("fill"); fills && slices.ContainsFunc(s.Loads, func(l Load) bool { return l.Kind != "fill" && l.Kind != "blocks" }) {
		return status.Errorf(status.Invalid, "the fill load can be combined only with blocks, because the other loads need free space: remove them")
	}
	if _, runs := s.Has("exec"); s.Verify != "" && !runs {
		return status.Errorf(status.Invalid, "verify exec checks the volume of a program: add load exec PROGRAM")
	}
	_, guest := s.Has("guest")
	if _, vms := s.Has("vms"); vms && (guest || s.Hosts < 3) {
		return status.Errorf(status.Invalid, "the vms load needs 3 or more hosts to itself: write hosts 4, and remove load guest")
	}
	if s.Copies > s.Hosts {
		return status.Errorf(status.Invalid, "%d replicas need as many hosts, but there are only %d: write hosts %d", s.Copies, s.Hosts, s.Copies)
	}
	return nil
}

// Has returns the load of the given kind, if the scenario has one.
func (s *Scenario) Has(kind string) (Load, bool) {
	i := slices.IndexFunc(s.Loads, func(l Load) bool { return l.Kind == kind })
	if i < 0 {
		return Load{}, false
	}
	return s.Loads[i], true
}

// Does reports whether the scenario uses any of these faults.
func (s *Scenario) Does(verbs ...fault.Verb) bool {
	return slices.ContainsFunc(s.Script.Rules, func(r fault.Rule) bool { return slices.Contains(verbs, r.Do) })
}
