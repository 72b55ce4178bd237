// This file turns the output of `go test -json`, or of any other command, into a log and a result.

package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"regexp"
	"strings"
)

// events is the io.Writer for a suite's output.
type events struct {
	res *result
	log io.Writer
	say func(format string, args ...any)

	partial []byte          // a line without its end
	output  map[test]string // of running tests with their subtests; of packages, without a name; the rest, under test{}
	reasons map[test]string // the last message of each running test or subtest
	ended   map[test]bool
	depth   int // of the deepest subtest that has ended
}

func newEvents(res *result, log io.Writer, say func(string, ...any)) *events {
	return &events{res: res, log: log, say: say, output: map[test]string{}, reasons: map[test]string{}, ended: map[test]bool{}}
}

func (e *events) Write(p []byte) (int, error) {
	e.partial = append(e.partial, p...)
	for {
		line, rest, ok := bytes.Cut(e.partial, []byte("\n"))
		if !ok {
			return len(p), nil
		}
		e.partial = rest
		if err := e.add(line); err != nil {
			return 0, err
		}
	}
}

var logMessage = regexp.MustCompile(`^\s+\S+\.go:\d+: (.*)`)

func (e *events) add(line []byte) error {
	var ev struct{ Action, Package, Test, Output string }
	if json.Unmarshal(line, &ev) != nil || ev.Action == "" {
		ev.Output = string(line) + "\n"
	}
	var t, top test
	if ev.Package != "" {
		name, _, _ := strings.Cut(ev.Test, "/")
		t, top = test{relative(ev.Package), ev.Test}, test{relative(ev.Package), name}
	}
	if m := logMessage.FindStringSubmatch(ev.Output); m != nil {
		e.reasons[t] = m[1]
	}
	if ev.Output != "" && !strings.HasPrefix(ev.Output, "=== ") {
		e.output[top] = excerpt(e.output[top] + ev.Output)
	}
	if ev.Action == "pass" || ev.Action == "fail" || ev.Action == "skip" {
		e.end(t, ev.Action)
	}
	_, err := io.WriteString(e.log, ev.Output)
	return err
}

func (e *events) end(t test, action string) {
	switch {
	case action == "skip":
		e.res.skipped = append(e.res.skipped, skip{t.String(), e.reasons[t]})
	case strings.Contains(t.name, "/"):
	case t.name == "":
		e.say("%s", strings.TrimSpace(strings.TrimPrefix(e.output[t], "PASS\n")))
	case action == "pass":
		e.res.passed++
	default:
		e.res.failed = append(e.res.failed, t.String())
		e.say("=== FAIL: %s\n%s", t, e.output[t])
	}
	e.ended[t], e.depth = true, max(e.depth, strings.Count(t.name, "/"))
	delete(e.output, t)
	delete(e.reasons, t)
}

// finish reports the tests without a result, as after a panic, a timeout or a build error.
func (e *events) finish(exit error) {
	missing := map[string][]string{}
	for _, t := range e.res.tests {
		if !e.ended[t] {
			missing[t.dir] = append(missing[t.dir], t.name)
		}
		if e.output[t] != "" && !e.ended[t] {
			e.say("=== UNFINISHED: %s\n%s", t, e.output[t])
		}
	}
	for _, dir := range e.res.dirs() {
		if names := missing[dir]; names != nil {
			e.res.failed = append(e.res.failed, fmt.Sprintf("%s: no result for %d of its tests, such as %s", dir, len(names), names[0]))
		}
	}
	if exit == nil && len(e.res.skipped) == 0 && e.depth < strings.Count(e.res.Run, "/") {
		e.res.failed = append(e.res.failed, "no subtest matches "+e.res.Run)
	}
	if rest := e.output[test{}] + string(e.partial); exit != nil && rest != "" {
		e.say("=== FAIL: %s\n%s", e.res.Name, rest)
	} else if exit == nil && e.res.Command != "" {
		e.res.passed++
	}
}

// shownBytes bounds the output that is printed for one failure. The suite's log has all of it.
const shownBytes = 64 << 10

// excerpt keeps both ends of a long output: a test may give its reason before its logs, or after them.
func excerpt(s string) string {
	if len(s) <= shownBytes {
		return s
	}
	return s[:shownBytes/2] + "\n[the suite's log has what is left out here]\n" + s[len(s)-shownBytes/2:]
}

func lastLine(s string) string {
	s = strings.TrimSpace(s)
	return s[strings.LastIndex(s, "\n")+1:]
}
