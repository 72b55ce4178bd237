// Package scenario reads what a chaos run is to do: what clients do, what breaks, and which
// guarantees must hold.
//
// Duty: the text of a scenario, and those that come with cairn. Layer: F5. It runs nothing:
// chaos/storm does.
package scenario

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/proto/status"
)

// Scenario is what a run does. In its text a line is one of these, or a fault as in
// fault.Script:
//
//	# Does anybody notice when hosts crash?   the first comment is its question
//	hosts 3                                   how many, and metadata nodes: metas 3
//	volume 256M 3                             its size and copies; "encrypted" may follow
//	load blocks 2000                          what clients do, and how much a second
//	check P1 P5 P7                            the guarantees that must have been put to the test
//	need 1000 operations                      fewer of them, or of faults, prove nothing
//	patience 10s                              no request of the load blocks may wait for longer
//	for 1m                                    how long a round of it takes
//	then restart host-2                       a fault without a time: once the one before is over, and all is well
//	play crashes network                      nothing of its own: rounds of others, in turn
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
	Ops       int      // needed
	Faults    int      // needed
	For       time.Duration
	Patience  time.Duration // 0: a minute
	Play      []string
	Script    fault.Script
	InTurn    bool // the script's rules have no times: each waits for the one before
	Again     bool // they begin anew until the time is over
}

// Load is one kind of client.
type Load struct {
	Kind string // of Loads
	Rate int    // a second; 0: its own
}

// Loads are the kinds of clients, with what each does.
var Loads = [][2]string{
	{"blocks", "reads and writes of all sizes that overlap, trims, zeroes, flushes and FUA, over several connections"},
	{"snapshots", "takes snapshots meanwhile, reads each of them and a clone of it, and grows the volume"},
	{"lifecycle", "shrinks, backs up, restores, clones, undeletes and rolls back other volumes, and reads them after each step"},
	{"metadata", "makes, changes and lists volumes by the command line, and repeats what fails"},
	{"fill", "writes to other volumes until the stores are full, then over a snapshot, and removes them"},
	{"protocol", "speaks to stores and metadata as a gateway does, and holds each of them to what it has answered"},
	{"fio", "fio writes and verifies, through QEMU's NBD client"},
	{"vms", "moves, stops and starts VMs that have no guest system, on hosts with room for one each"},
	{"guest", "a VM whose databases, on ext4 and on xfs, acknowledge transactions"},
}

// Guarantees are what a run can check, each in a few words (docs/concepts.md).
var Guarantees = [][2]string{
	{"P1", "one order: finished reads and writes of a block are linearizable"},
	{"P2", "flushes last: what was flushed survives a loss of power"},
	{"P3", "crashes invent nothing: no block is torn or made up"},
	{"P4", "one writer: whoever lost a volume changes and answers nothing more"},
	{"P5", "no stale data: every copy in service has the newest"},
	{"P6", "checked end to end: damage is found, passed over and repaired"},
	{"P7", "one failure, no errors: clients wait, and see no error"},
	{"P8", "commands can be repeated: the metadata is linearizable"},
	{"P9", "one guest: a VM never lives twice"},
	{"P10", "secret: the disks of an encrypted volume show neither its blocks, nor which of them are alike"},
}

// Defaults and limits.
const (
	defaultBytes = 256 << 20
	minBytes     = 128 << 20
	maxHosts     = 16
	maxText      = 1 << 20
)

// Parse reads a scenario's text. Errors are Invalid and name the line.
func Parse(name, text string) (*Scenario, error) {
	if len(text) > maxText {
		return nil, status.Errorf(status.Invalid, "a scenario of %d bytes: at most %d are possible", len(text), maxText)
	}
	s := &Scenario{Name: name, Text: text}
	var faults strings.Builder // with the lines where they were
	n, turns := 0, 0
	for line := range strings.Lines(text) {
		n++
		code, comment, _ := strings.Cut(line, "#")
		words := strings.Fields(code)
		if len(words) == 0 {
			s.Question = cmp.Or(s.Question, strings.TrimSpace(comment))
		}
		own, err := s.set(words)
		if err != nil {
			return nil, status.Errorf(status.Invalid, "line %d, %q: %w", n, strings.Join(words, " "), err)
		}
		switch {
		case own:
		case len(words) > 0 && words[0] == "then":
			turns++
			faults.WriteString("at 0s " + strings.Join(words[1:], " "))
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
		return nil, status.Errorf(status.Invalid, "faults come in turn or at times: write then before all of them, or before none")
	}
	return s, s.complete()
}

// set takes a line of the scenario's own; false if it is none.
func (s *Scenario) set(words []string) (own bool, err error) {
	if len(words) == 0 {
		return false, nil
	}
	args := words[1:]
	switch words[0] {
	case "hosts":
		s.Hosts, err = number(args, 1, maxHosts)
	case "metas":
		if s.Metas, err = number(args, 1, 5); err == nil && s.Metas%2 == 0 {
			err = fmt.Errorf("metadata nodes are 1, 3 or 5")
		}
	case "volume":
		err = s.setVolume(args)
	case "load":
		err = s.addLoad(args)
	case "check":
		err = s.addGuarantees(args)
	case "need":
		err = s.setNeed(args)
	case "for":
		s.For, err = length(words)
	case "patience":
		s.Patience, err = length(words)
	case "play":
		if s.Play = args; len(args) == 0 {
			err = fmt.Errorf("name the scenarios to play")
		}
	default:
		return false, nil
	}
	return true, err
}

func length(words []string) (time.Duration, error) {
	if len(words) == 2 {
		if d, err := time.ParseDuration(words[1]); err == nil && d >= time.Second && d <= time.Hour {
			return d, nil
		}
	}
	return 0, fmt.Errorf("write a time from 1s to 1h, as in %s 1m", words[0])
}

func number(args []string, from, to int) (int, error) {
	if len(args) == 1 {
		if n, err := strconv.Atoi(args[0]); err == nil && n >= from && n <= to {
			return n, nil
		}
	}
	return 0, fmt.Errorf("write a number from %d to %d", from, to)
}

func (s *Scenario) setVolume(args []string) error {
	if s.Encrypted = len(args) == 3 && args[2] == "encrypted"; len(args) == 2 || s.Encrypted {
		n, err := strconv.Atoi(args[1])
		if bytes, ok := fault.Size(args[0]); ok && err == nil && bytes >= minBytes && n >= 1 && n <= 5 {
			s.Bytes, s.Copies = uint64(bytes), n
			return nil
		}
	}
	return fmt.Errorf("write its size, of at least 128M, and 1 to 5 copies, as in volume 256M 3; encrypted may follow")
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
			return fmt.Errorf("after the load, %w: so many operations a second", err)
		}
	}
	if slices.ContainsFunc(s.Loads, func(o Load) bool { return o.Kind == l.Kind }) {
		return fmt.Errorf("this load is there already")
	}
	s.Loads = append(s.Loads, l)
	return nil
}

func (s *Scenario) addGuarantees(args []string) error {
	for _, a := range args {
		if !slices.ContainsFunc(Guarantees, func(p [2]string) bool { return p[0] == a }) {
			return fmt.Errorf("%q is no guarantee: they are P1 to P%d", a, len(Guarantees))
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
	return fmt.Errorf("write need NUMBER operations, or need NUMBER faults")
}

// complete fills in what the text leaves open, and checks the whole.
func (s *Scenario) complete() error {
	if len(s.Play) > 0 && (len(s.Script.Rules) > 0 || len(s.Loads) > 0) {
		return status.Errorf(status.Invalid, "a scenario that plays others has no faults or loads of its own: take them out, or the line with play")
	}
	s.Hosts, s.Metas = cmp.Or(s.Hosts, 3), cmp.Or(s.Metas, 3)
	s.Bytes, s.Copies = cmp.Or(s.Bytes, defaultBytes), cmp.Or(s.Copies, min(3, s.Hosts))
	if s.InTurn {
		s.Again = s.For > 0
		s.For = cmp.Or(s.For, time.Hour) // without a length it ends with its last fault
	}
	s.For = cmp.Or(s.For, time.Minute)
	s.Ops, s.Faults = cmp.Or(s.Ops, 1000), cmp.Or(s.Faults, 1)
	if len(s.Loads) == 0 {
		s.Loads = []Load{{Kind: "blocks"}}
	}
	if _, fills := s.Has("fill"); fills && slices.ContainsFunc(s.Loads, func(l Load) bool { return l.Kind != "fill" && l.Kind != "blocks" }) {
		return status.Errorf(status.Invalid, "beside the load fill only blocks can work, as the others need room: take them out")
	}
	_, guest := s.Has("guest")
	if _, vms := s.Has("vms"); vms && (guest || s.Hosts < 3) {
		return status.Errorf(status.Invalid, "the load vms needs the room of 3 hosts or more to itself: write hosts 4, and no load guest")
	}
	if s.Copies > s.Hosts {
		return status.Errorf(status.Invalid, "%d copies need as many hosts, and there are %d: write hosts %d", s.Copies, s.Hosts, s.Copies)
	}
	return nil
}

// Has reports whether clients of a kind take part.
func (s *Scenario) Has(kind string) (Load, bool) {
	i := slices.IndexFunc(s.Loads, func(l Load) bool { return l.Kind == kind })
	if i < 0 {
		return Load{}, false
	}
	return s.Loads[i], true
}

// Does reports whether it has one of these faults.
func (s *Scenario) Does(verbs ...fault.Verb) bool {
	return slices.ContainsFunc(s.Script.Rules, func(r fault.Rule) bool { return slices.Contains(verbs, r.Do) })
}

// NeedsCell reports whether it has faults that only a cell's own networks, disks and boots
// make possible.
func (s *Scenario) NeedsCell() bool {
	return len(s.Play) > 0 || slices.ContainsFunc(s.Script.Rules, func(r fault.Rule) bool {
		return !slices.Contains([]fault.Verb{fault.Kill, fault.Pause, fault.Hold, fault.Restart, fault.Lose, fault.Steal, fault.Move, fault.Idle}, r.Do)
	})
}
