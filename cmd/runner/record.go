// This file keeps the record of which suite had which result on which commit.

package main

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"
)

func git(args ...string) (string, error) {
	out, err := exec.Command("git", args...).Output()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		err = errors.New(strings.TrimSpace(string(exit.Stderr)))
	}
	return strings.TrimSpace(string(out)), err
}

// altered follows the name of a commit in a result that proves nothing about that commit.
const altered = "+"

// readCommit names the sources. Unless they are exactly a commit, the name ends with altered and the error says why.
func readCommit() (string, error) {
	commit, err1 := git("rev-parse", "--short=12", "HEAD")
	changes, err2 := git("status", "--porcelain", "--untracked-files=normal")
	if err := cmp.Or(err1, err2); err != nil {
		return "unknown" + altered, fmt.Errorf("this is not a git clone: %w", err)
	}
	if changes != "" {
		return commit + altered, errors.New("the tree has uncommitted changes; see `git status`")
	}
	return commit, nil
}

// An entry is one line of the record.
type entry struct {
	suite, verdict, commit string
	date                   string // RFC 3339 in UTC
	seconds                int
	seed                   uint64 // 0 if the suite takes none
}

// A record has the entries of recordFile, oldest first.
type record []entry

func readRecord() (r record, err error) {
	b, err := os.ReadFile(recordFile)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	for line := range strings.Lines(string(b)) {
		var e entry
		if _, err := fmt.Sscan(line, &e.suite, &e.verdict, &e.commit, &e.date, &e.seconds, &e.seed); err != nil {
			return nil, fmt.Errorf("%s: delete the damaged line %q: %w", recordFile, line, err)
		}
		r = append(r, e)
	}
	return r, nil
}

// tuningVariable returns the name of a variable that may make tests do less, such as fewer seeds.
func tuningVariable(environ []string) string {
	harmless := []string{"CAIRN_DIR", "CAIRN_META", "CAIRN_RELEASES", "CAIRN_REAL_SIDECARS", "CAIRN_TEST_STRICT"}
	for _, v := range environ {
		name, value, _ := strings.Cut(v, "=")
		if strings.HasPrefix(name, "CAIRN_") && !slices.Contains(harmless, name) || name == "GOFLAGS" && strings.Contains(value, "-short") {
			return name
		}
	}
	return ""
}

// checkSources returns why a result would prove nothing about the commit on which the run began.
func (r *runner) checkSources() error {
	now, err := readCommit()
	switch {
	case r.noCommit != nil || err != nil:
		return cmp.Or(r.noCommit, err)
	case now != r.commit:
		return errors.New("the commit has changed during the run")
	case r.tuned != "":
		return fmt.Errorf("%s is set", r.tuned)
	}
	return nil
}

func (r *runner) recordResult(res *result) error {
	e := entry{res.Name, res.verdict(), r.commit, r.now().UTC().Format(time.RFC3339), int(res.wall.Seconds()), res.seed}
	if err := r.checkSources(); err != nil && r.noCommit == nil {
		r.say("%s: the result does not count for %s: %v", res.Name, r.commit, err)
		e.commit += altered
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.record = append(r.record, e)
	f, err := os.OpenFile(recordFile, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	_, err = fmt.Fprintf(f, "%s\t%s\t%s\t%s\t%d\t%d\n", e.suite, e.verdict, e.commit, e.date, e.seconds, e.seed)
	return errors.Join(err, f.Close())
}

// of returns the entries of a suite.
func (r record) of(s *suite) record {
	return slices.DeleteFunc(slices.Clone(r), func(e entry) bool { return e.suite != s.Name })
}

// on returns a suite's latest result on a commit.
func (r record) on(commit string, s *suite) entry {
	for _, e := range slices.Backward(r) {
		if e.suite == s.Name && e.commit == commit && !strings.HasSuffix(commit, altered) {
			return e
		}
	}
	return entry{verdict: notRun}
}

// byWait puts the suites that have waited longest first, so that interrupted runs reach every suite
// even if the commit keeps changing.
func (r record) byWait(suites []*suite) []*suite {
	turn := map[string]int{}
	for i, e := range r {
		turn[e.suite] = i + 1
	}
	return slices.SortedStableFunc(slices.Values(suites), func(a, b *suite) int { return cmp.Compare(turn[a.Name], turn[b.Name]) })
}

// remaining returns the suites that have not passed on this commit.
func (r *runner) remaining(suites []*suite) []*suite {
	left := slices.DeleteFunc(slices.Clone(suites), func(s *suite) bool { return r.record.on(r.commit, s).verdict == passed })
	r.say("%d of %d suites have already passed on %s", len(suites)-len(left), len(suites), r.commit)
	return left
}
