// This file parses and formats fault scripts.

package fault

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Limits of a script.
const (
	maxRules = 10000            // enough for a recorded run of several hours
	maxFor   = 10 * time.Minute // of a pause or hold
	minEvery = 10 * time.Millisecond
	maxTime  = 24 * 7 * time.Hour
)

// Span is a range of durations, from which a new one is drawn at each use. 0 ≤ Min ≤ Max.
type Span struct{ Min, Max time.Duration }

// String formats the span as "3s" or "3s..6s".
func (s Span) String() string {
	if s.Min == s.Max {
		return s.Min.String()
	}
	return s.Min.String() + ".." + s.Max.String()
}

// Rule is one line of a script: a fault that occurs once or repeatedly.
type Rule struct {
	Every  bool   // false: once, at When
	When   Span   // the time, or the interval between occurrences
	Do     Verb   // one of Usages
	Target string // a kind (one of its processes at random), a name, "meta leader", "gateway" or "all"
	For    Span   // duration of a lasting fault; 0 otherwise
	How    string // the verb's argument, or ""
	Chance int    // probability in percent at each occurrence; 0 means always
}

// String formats the rule as a script line.
func (r Rule) String() string {
	s := "at "
	if r.Every {
		s = "every "
	}
	s += r.When.String() + " "
	if r.Chance > 0 {
		s += strconv.Itoa(r.Chance) + "% "
	}
	s += string(r.Do) + " " + r.Target
	if r.For.Max > 0 {
		s += " " + r.For.String()
	}
	if r.How != "" {
		s += " " + r.How
	}
	return s
}

// Script holds the rules of a run. Its text has one rule per line, and "#" starts a comment:
//
//	every 3s..6s kill host          a random host, every 3 to 6 seconds
//	at 10s kill meta leader         the leader at that time
//	at 20s..25s pause host-2 800ms  this host, once
//	every 30s hold meta 5s..10s     kill a node and keep it down for a while
//	every 10s 30% drop host 4s 5%   with a probability of 30 % each time
//	keep 2 host                     skip faults that would leave fewer than 2 hosts up
//
// Keep counts only the processes that the script has taken down. A killed process counts as down
// for the second that its restart takes. A fault that names its process is never skipped, so a
// recorded run replays completely.
type Script struct {
	Rules []Rule
	Keep  map[string]int // by kind
}

// String returns the script's text, which Parse accepts.
func (s Script) String() string {
	var b strings.Builder
	for _, kind := range kinds {
		if n, ok := s.Keep[kind]; ok {
			fmt.Fprintf(&b, "keep %d %s\n", n, kind)
		}
	}
	for _, r := range s.Rules {
		fmt.Fprintln(&b, r)
	}
	return b.String()
}

// Parse parses a script. Errors are of kind Invalid and name the line.
func Parse(text string) (Script, error) {
	s := Script{Keep: map[string]int{}}
	n := 0
	for line := range strings.Lines(text) {
		n++
		line, _, _ = strings.Cut(line, "#")
		words := strings.Fields(line)
		if len(words) == 0 {
			continue
		}
		if err := s.add(words); err != nil {
			return Script{}, fmt.Errorf("line %d, %q: %w", n, strings.Join(words, " "), err)
		}
	}
	return s, nil
}

func (s *Script) add(words []string) error {
	if len(s.Rules) == maxRules {
		return invalid("a script has at most %d rules", maxRules)
	}
	if words[0] == "keep" {
		return s.addKeep(words)
	}
	r, err := parseRule(words)
	if err != nil {
		return err
	}
	s.Rules = append(s.Rules, r)
	return nil
}

func (s *Script) addKeep(words []string) error {
	if len(words) != 3 || !slices.Contains(kinds, words[2]) {
		return invalid("expected keep NUMBER host, or keep NUMBER meta")
	}
	n, err := strconv.Atoi(words[1])
	if err != nil || n < 0 {
		return invalid("%q is not a valid number of processes", words[1])
	}
	s.Keep[words[2]] = n
	return nil
}

func parseRule(words []string) (Rule, error) {
	const form = "expected at|every TIME [CHANCE%%] FAULT TARGET [TIME], as in every 3s..7s kill host, or keep NUMBER KIND"
	if len(words) < 4 || (words[0] != "at" && words[0] != "every") {
		return Rule{}, invalid(form)
	}
	chance := 0
	if p, ok := strings.CutSuffix(words[2], "%"); ok {
		var err error
		if chance, err = strconv.Atoi(p); err != nil || chance < 1 || chance > 100 {
			return Rule{}, invalid("%q is not a valid probability: use 1%% to 100%%", words[2])
		}
		if words = slices.Delete(slices.Clone(words), 2, 3); len(words) < 4 {
			return Rule{}, invalid(form)
		}
	}
	r := Rule{Every: words[0] == "every", Do: Verb(words[2]), Target: words[3], Chance: chance}
	var err error
	if r.When, err = parseSpan(words[1]); err != nil {
		return Rule{}, err
	}
	if r.When.Max > maxTime || (r.Every && r.When.Min < minEvery) {
		return Rule{}, invalid("the time %v is out of range: the maximum is %v, and the minimum for every is %v", r.When, maxTime, minEvery)
	}
	rest := words[4:]
	if r.Target == KindMeta && len(rest) > 0 && rest[0] == "leader" {
		r.Target, rest = leader, rest[1:]
	}
	return r, r.parseFor(rest)
}

// parseFor parses the duration and the argument that follow the target.
func (r *Rule) parseFor(rest []string) error {
	u, ok := usageOf(r.Do)
	if !ok {
		return invalid("unknown fault %q: use kill, pause, hold or another from `cairn chaos ls --faults`", r.Do)
	}
	if u.Hosts && (r.Target == leader || strings.HasPrefix(r.Target+"-", KindMeta+"-")) {
		return invalid("%s applies only to hosts, not to metadata nodes", r.Do)
	}
	if u.Metas && !strings.HasPrefix(r.Target, KindMeta) {
		return invalid("%s applies only to metadata nodes", r.Do)
	}
	if r.Target == All && r.Do != Kill && r.Do != Pause && r.Do != Unplug {
		return invalid("only kill, pause and unplug apply to all: write a line for each node")
	}
	if u.Lasts {
		if len(rest) == 0 || len(rest) > 1 && u.How == "" {
			return invalid("%s needs a duration after its target, and nothing after that", r.Do)
		}
		var err error
		if r.For, err = parseSpan(rest[0]); err != nil {
			return err
		}
		if r.For.Min <= 0 || r.For.Max > maxFor {
			return invalid("a %s of %v is out of range: above 0 and at most %v", r.Do, r.For, maxFor)
		}
		rest = rest[1:]
	}
	switch {
	case len(rest) == 0:
		return nil
	case u.How == "":
		return invalid("unexpected %q after %s: %s takes no duration", strings.Join(rest, " "), r.Do, r.Do)
	case len(rest) > 1 || !u.check(rest[0]):
		return invalid("%q is not a valid argument: for example, write %s", strings.Join(rest, " "), u)
	}
	r.How = rest[0]
	return nil
}

// parseSpan parses "3s" or "3s..6s".
func parseSpan(text string) (Span, error) {
	from, to, two := strings.Cut(text, "..")
	if !two {
		to = from
	}
	lo, err := time.ParseDuration(from)
	if err != nil {
		return Span{}, invalid("%q is not a valid time: use 800ms, 3s or 3s..6s", text)
	}
	hi, err := time.ParseDuration(to)
	if err != nil {
		return Span{}, invalid("%q is not a valid time: use 800ms, 3s or 3s..6s", text)
	}
	if lo < 0 || hi < lo {
		return Span{}, invalid("%q is not a valid time range: the start must be neither negative nor after the end", text)
	}
	return Span{lo, hi}, nil
}
