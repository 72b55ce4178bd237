package main

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

func TestEveryTestOfTheModuleHasASuite(t *testing.T) {
	t.Chdir("../..")
	if _, err := readList(); err != nil {
		t.Fatal(err)
	}
	if _, err := readRecord(); err != nil {
		t.Fatal(err)
	}
}

const tiers = `
release = ["short", "long"]
tiers.chaos = {suite_minutes = 10, timeout = "10m", turns = true}
tiers.short = {jobs = 2, timeout = "10m"}
tiers.long = {jobs = 1, timeout = "10m", resume = true}
`

func write(t *testing.T, name, text string) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(name), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(name, []byte(text), 0o755); err != nil {
		t.Fatal(err)
	}
}

func shell(t *testing.T, script string) {
	t.Helper()
	if out, err := exec.Command("sh", "-ec", script).CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", script, err, out)
	}
}

const commit = "git add -A; git -c user.name=test -c user.email=test@example.org -c commit.gpgsign=false commit -qm test"

// project enters a new repository. Each test is given as "DIRECTORY NAME BODY".
func project(t *testing.T, suites string, tests ...string) {
	testenv.Programs(t, "git", "go", "bash")
	t.Chdir(t.TempDir())
	write(t, "go.mod", "module "+modulePath+"\ngo 1.27\n")
	write(t, ".gitignore", ".cache\n")
	write(t, listFile, tiers+"suite = ["+suites+"]")
	write(t, provideFile, "#!/bin/sh\ncase $1 in tool) echo TOOL=here;; rare) echo needs root >&2; exit 77;; *) exit 1;; esac\n")
	for _, test := range tests {
		f := strings.SplitN(test, " ", 3)
		write(t, f[0]+"/"+f[1]+"_test.go", "package p\nimport \"testing\"\nfunc "+f[1]+"(t *testing.T) {"+f[2]+"}\n")
	}
	shell(t, "git init -q; "+commit)
}

// expect runs a command, whose output and error must match each pattern, or not match one after "!".
func expect(t *testing.T, name string, o options, ok bool, patterns ...string) {
	t.Helper()
	expectUntil(t, "", name, o, ok, patterns...)
}

// suiteTime is how long every suite takes on the clock of these tests.
const suiteTime = 10 * time.Minute

// transcript is the output of a command. Its clock moves when a suite starts.
type transcript struct {
	strings.Builder
	started   atomic.Int64
	stopAt    string
	interrupt func()
}

func (s *transcript) Write(p []byte) (int, error) {
	if strings.Contains(string(p), ": started") {
		s.started.Add(1)
	}
	if s.stopAt != "" && strings.Contains(string(p), s.stopAt) {
		s.interrupt()
	}
	return s.Builder.Write(p)
}

func (s *transcript) now() time.Time {
	return time.Unix(0, 0).Add(time.Duration(s.started.Load()) * suiteTime)
}

// expectUntil is expect with an interruption when the command prints a text.
func expectUntil(t *testing.T, stopAt, name string, o options, ok bool, patterns ...string) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	out := transcript{stopAt: stopAt, interrupt: cancel}
	o.now = out.now
	err := command(ctx, &out, name, o)
	if err != nil {
		out.WriteString(err.Error())
	}
	if (err == nil) != ok {
		t.Fatalf("%s: error %v\n%s", name, err, &out)
	}
	for _, p := range patterns {
		if re, not := strings.CutPrefix(p, "!"); regexp.MustCompile("(?s)"+re).MatchString(out.String()) == not {
			t.Fatalf("%s: want %q in:\n%s", name, p, &out)
		}
	}
}

func TestRunContinuesAfterEveryKindOfFailure(t *testing.T) {
	project(t, `{name="script", tier="short", command="echo complaint; false"}, {name="unprepared", tier="short", command="true", needs=["broken"]},
		{name="slow", tier="long", packages=["..."], run="^TestLong"},
		{name="bad", tier="short", packages=["a", "b"]}, {name="good", tier="short", packages=["..."]}`,
		`a TestFails t.Error("wrong sum")`, `a TestPanics panic("oops")`, "a TestUnreached ", "b TestTypo typo()", "c TestPasses ", "c TestLongFails t.Fail()")
	expect(t, "short", options{}, false, "complaint", "provide broken: exit status 1", "wrong sum", "!wrong sum.*wrong sum", "oops", "undefined: typo",
		"a: no result for 1 of its tests, such as TestUnreached", "b: no result", `good +passed`, "!TestLongFails", "\n1 passed, 6 failed, 0 skipped\n")
	expect(t, "status", options{}, false, `bad +short +FAILED`, `good +short +passed`, `slow +long +not run`)
	expect(t, "short", options{run: "LongF"}, false, "c TestLongFails", "0 passed, 1 failed")
	expect(t, "status", options{}, false, `slow +long +not run`)
}

func TestFailureWithMuchOutputShowsBothEnds(t *testing.T) {
	project(t, `{name="go", tier="short", packages=["..."]}`,
		`a TestTalks t.Error("the reason"); for i := range 5000 { t.Logf("line %d of a daemon's log", i) }`)
	expect(t, "short", options{}, false, "the reason.*left out.*line 4999 ", "!line 2500 ", "!left out.*left out")
}

func TestSkipsAreListedAndFailUnderCI(t *testing.T) {
	project(t, `{name="go", tier="short", packages=["..."]}, {name="script", tier="short", command="false", needs=["rare"]},
		{name="provided", tier="short", command="test $TOOL = here", needs=["tool"]}`,
		`a TestPartly t.Run("vm", func(t *testing.T) { t.Skip("needs QEMU") })`)
	expect(t, "short", options{}, true, `Skipped: needs QEMU\s+a TestPartly/vm`, `Skipped: needs root\s+suite script`, "2 passed, 0 failed, 2 skipped")
	expect(t, "status", options{}, false, `go +short +incomplete`, `script +short +incomplete`)
	expect(t, "short", options{strict: true}, false, `go +FAILED`, `script +FAILED`, `provided +passed`)
}

func TestShardsRunEachTestOnce(t *testing.T) {
	project(t, `{name="part", tier="short", packages=["..."], shards=2}`, "a TestA ", "a TestB t.Fail()", "a TestC ", "b TestA ")
	expect(t, "short", options{}, false, `part-1 +passed`, `part-2 +FAILED`, "3 passed, 1 failed")
}

func TestTierResumesWithTheSuitesThatHaveWaitedLongest(t *testing.T) {
	project(t, `{name="one", tier="long", command="true"}, {name="two", tier="long", command="true"}`)
	expect(t, "long", options{suite: "o*"}, true, "!two")
	shell(t, "touch source; "+commit)
	expect(t, "long", options{}, true, "two: started.*one: started")
	expect(t, "long", options{}, true, "2 of 2 suites", "!started")
	shell(t, "touch more")
	expect(t, "long", options{}, true, "0 of 2 suites")
	expect(t, "long", options{}, true, "0 of 2 suites")
}

func TestPassOnOtherSourcesOrWithFewerSeedsDoesNotCount(t *testing.T) {
	project(t, `{name="one", tier="long", command="test ! -e .cache/edit || touch source"}`)
	expect(t, "long", options{tuned: tuningVariable([]string{"CAIRN_RELEASES=/r", "CAIRN_SIM_SEEDS=1"})}, true, "does not count .* CAIRN_SIM_SEEDS is set")
	write(t, ".cache/edit", "")
	expect(t, "long", options{}, true, "does not count .* uncommitted changes")
	expect(t, "long", options{}, true, "one: passed")
	shell(t, "rm source")
	expect(t, "status", options{}, false, "one +long +not run")
	shell(t, "rm -rf .git; touch .git")
	expect(t, "long", options{}, true, "one: passed")
	expect(t, "status", options{}, false, "not a git clone")
}

func TestMistakesInTheListAndTheArguments(t *testing.T) {
	project(t, `{name="all", tier="short", packages=["..."]}`, "a TestA ", "b TestB ")
	expect(t, "medium", options{}, false, "unknown command")
	expect(t, "short", options{length: time.Hour}, false, "only `make chaos`")
	expect(t, "short", options{suite: "all none"}, false, "no suite or test matches")
	expect(t, "short", options{run: "TestC"}, false, "no suite or test matches")
	expect(t, "short", options{run: "TestA/typo"}, false, "no subtest matches")
	for suites, says := range map[string]string{
		`{name="x", tier="short", packages=["...", "-b"]}`:         "no suite runs b TestB",
		`{name="x", tier="short", packages=["..."], repeat=true}`:  "no suite runs a TestA",
		`{name="x", tier="short", packages=["..."], skip="TestA"}`: "no suite runs a TestA",
		`{name="x", tier="short", packages=["a", "b", "moved"]}`:   "no test of moved",
		`{name="x", tier="shrot", packages=["..."]}`:               "one of the tiers",
		`{name="x", tier="short", package=["..."]}`:                "unknown keys",
		`{name="x", tier="short"}`:                                 "packages or a command",
	} {
		write(t, listFile, tiers+"suite = ["+suites+"]")
		expect(t, "short", options{}, false, says)
	}
	write(t, listFile, tiers+"tiers.forgotten = {jobs = 1}")
	expect(t, "short", options{}, false, "tier forgotten must either")
}
