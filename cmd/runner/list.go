// This file reads the list of suites, and gives each test of the module to one of them.

package main

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/BurntSushi/toml"
)

// list is the contents of listFile, whose header explains the fields.
type list struct {
	Needs    []string
	Release  []string
	Indirect []string
	Tiers    map[string]tier
	Suites   []*suite `toml:"suite"`
}

type tier struct {
	Jobs, Minutes int
	SuiteMinutes  int `toml:"suite_minutes"`
	Timeout       string
	Env           []string
	Resume, Turns bool
}

type suite struct {
	Name, Tier            string
	Packages              []string
	Run, Skip             string
	Exec, Command         string
	Flags, Env, Needs     []string
	Repeat, Idle, Network bool
	Shards, Minutes       int

	timeout string
	tests   []test   // each must report a result
	others  []string // names of the tests in the same packages that Run matches, and that are left out
}

func (s *suite) budget() time.Duration { return time.Duration(s.Minutes) * time.Minute }

// seedVariable stands for a new seed in the environment of a suite.
const seedVariable = "$SEED"

func (s *suite) takesSeed() bool {
	return slices.ContainsFunc(s.Env, func(v string) bool { return strings.Contains(v, seedVariable) })
}

// A test is a top-level test or fuzz target.
type test struct{ dir, name string }

func (t test) String() string { return strings.TrimSpace(t.dir + " " + t.name) }

func readList() (*list, error) {
	var l list
	keys, err := toml.DecodeFile(listFile, &l)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", listFile, err)
	}
	if unknown := keys.Undecoded(); len(unknown) > 0 {
		return nil, fmt.Errorf("%s: unknown keys %v", listFile, unknown)
	}
	for name, t := range l.Tiers { // so that no suite is left out of both by mistake
		if t.Turns == slices.Contains(l.Release, name) {
			return nil, fmt.Errorf("%s: tier %s must either be needed by a release or take turns", listFile, name)
		}
	}
	all, err := findTests()
	if err != nil {
		return nil, err
	}
	taken, names := map[test]bool{}, map[string]bool{}
	var suites []*suite
	for _, s := range l.Suites {
		tier, ok := l.Tiers[s.Tier]
		if !ok || names[s.Name] {
			return nil, fmt.Errorf("%s: suite %q needs a name of its own, and one of the tiers", listFile, s.Name)
		}
		names[s.Name], s.timeout, s.Env = true, tier.Timeout, slices.Concat(tier.Env, s.Env)
		s.Minutes = cmp.Or(s.Minutes, tier.SuiteMinutes)
		if err := s.take(all, taken, l.Indirect); err != nil {
			return nil, fmt.Errorf("%s: suite %s: %w", listFile, s.Name, err)
		}
		suites = append(suites, s.shards()...)
	}
	l.Suites = suites
	for _, t := range all {
		if !taken[t] && !slices.Contains(l.Indirect, t.name) {
			return nil, fmt.Errorf("%s: no suite runs %s", listFile, t)
		}
	}
	return &l, nil
}

// shards deals a suite's tests to numbered suites, if it asks for that. Tests are selected by name, so
// those of one name stay together.
func (s *suite) shards() (shards []*suite) {
	if s.Shards < 2 || len(s.tests) == 0 {
		return []*suite{s}
	}
	var names []string
	for _, t := range s.tests {
		names = append(names, t.name)
	}
	slices.Sort(names)
	names = slices.Compact(names)
	for i := range min(s.Shards, len(names)) {
		var own []string
		for j := i; j < len(names); j += s.Shards {
			own = append(own, names[j])
		}
		shard := *s
		shard.Name, shard.Run = fmt.Sprintf("%s-%d", s.Name, i+1), exactly(own)
		shard.tests = slices.DeleteFunc(slices.Clone(s.tests), func(t test) bool { return !slices.Contains(own, t.name) })
		shards = append(shards, &shard)
	}
	return shards
}

// take gives a suite the tests that it matches and that no earlier suite has taken.
func (s *suite) take(all []test, taken map[test]bool, indirect []string) error {
	run, err := regexp.Compile(s.Run)
	if err != nil {
		return err
	}
	skip, err := regexp.Compile(s.Skip)
	if err != nil {
		return err
	}
	if (s.Command == "") == (len(s.Packages) == 0) {
		return errors.New("it needs either packages or a command")
	}
	if s.Exec != "" {
		if s.Exec, err = filepath.Abs(s.Exec); err != nil { // tests run in their package's directory
			return err
		}
	}
	var left []test
	for _, t := range all {
		switch {
		case !s.covers(t.dir) || !run.MatchString(t.name):
		case taken[t] && !s.Repeat, s.Skip != "" && skip.MatchString(t.name), slices.Contains(indirect, t.name):
			left = append(left, t)
		default:
			s.tests, taken[t] = append(s.tests, t), taken[t] || !s.Repeat
		}
	}
	dirs := s.dirs()
	for _, t := range left {
		if slices.Contains(dirs, t.dir) {
			s.others = append(s.others, t.name)
		}
	}
	for _, p := range s.Packages {
		if p[0] != '-' && !slices.ContainsFunc(dirs, func(dir string) bool { return matches(p, dir) }) {
			return fmt.Errorf("it gets no test of %s", p)
		}
	}
	return nil
}

func (s *suite) covers(dir string) (is bool) {
	for _, p := range s.Packages {
		if p, minus := strings.CutPrefix(p, "-"); matches(p, dir) {
			is = !minus
		}
	}
	return is
}

func matches(pattern, dir string) bool {
	prefix, tree := strings.CutSuffix(pattern, "...")
	return dir == pattern || tree && strings.HasPrefix(dir+"/", prefix)
}

func (s *suite) dirs() (dirs []string) {
	for _, t := range s.tests {
		dirs = append(dirs, t.dir)
	}
	return slices.Compact(dirs)
}

// Examples are left out, because only those with an expected output report a result.
var testFunc = regexp.MustCompile(`(?m)^func ((?:Test|Fuzz)\w*)\(\w* ?\*testing\.[TF]\)`)

// findTests lists the module's tests without compiling them.
func findTests() (all []test, err error) {
	cmd := exec.Command("go", "list", "-e", "-find", "-f",
		`{{range .TestGoFiles}}{{$.ImportPath}}/{{.}} {{end}}{{range .XTestGoFiles}}{{$.ImportPath}}/{{.}} {{end}}`, "./...")
	cmd.Stderr = os.Stderr
	files, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("go list: %w", err)
	}
	for file := range strings.FieldsSeq(string(files)) {
		file = relative(file)
		source, err := os.ReadFile(file)
		if err != nil {
			return nil, err
		}
		for _, m := range testFunc.FindAllSubmatch(source, -1) {
			all = append(all, test{filepath.Dir(file), string(m[1])})
		}
	}
	return all, nil
}

const modulePath = "github.com/cairnstore/cairn"

func relative(importPath string) string {
	return path.Clean("./" + strings.TrimPrefix(importPath, modulePath))
}

func (l *list) suitesOf(tier string) []*suite {
	return slices.DeleteFunc(slices.Clone(l.Suites), func(s *suite) bool { return s.Tier != tier })
}

// choose returns the suites of a tier, or those that the options select, narrowed to their tests.
func (l *list) choose(tier string, o options) (chosen []*suite, err error) {
	if _, ok := l.Tiers[tier]; !ok {
		return nil, fmt.Errorf("unknown command %q: use release, status, or one of the tiers %v", tier, slices.Sorted(maps.Keys(l.Tiers)))
	}
	top, subtests, _ := strings.Cut(o.run, "/")
	run, err := regexp.Compile(top)
	if err != nil {
		return nil, err
	}
	for glob := range strings.FieldsSeq(o.suite) {
		if !slices.ContainsFunc(l.Suites, func(s *suite) bool { return s.named(glob) }) {
			return nil, noMatch(glob)
		}
	}
	for _, s := range l.Suites {
		is := s.Tier == tier
		if o.suite != "" {
			is = slices.ContainsFunc(strings.Fields(o.suite), s.named)
		}
		if o.run != "" {
			s.tests = slices.DeleteFunc(s.tests, func(t test) bool { return !run.MatchString(t.name) })
			var names []string
			for _, t := range s.tests {
				names = append(names, t.name)
			}
			s.Run, s.others = strings.TrimSuffix(exactly(names)+"/"+subtests, "/"), nil
			is = len(names) > 0 && (o.suite != "" && is || o.suite == "" && !s.Repeat)
		}
		if is {
			chosen = append(chosen, s)
		}
	}
	if len(chosen) == 0 {
		return nil, noMatch(strings.TrimSpace(o.suite + " " + o.run))
	}
	return chosen, nil
}

func (s *suite) named(glob string) bool {
	ok, _ := path.Match(glob, s.Name) // a malformed glob matches nothing
	return ok
}

func noMatch(pattern string) error {
	return fmt.Errorf("no suite or test matches %q: `make test-status` lists the suites", pattern)
}

func exactly(names []string) string { return "^(" + strings.Join(names, "|") + ")$" }
