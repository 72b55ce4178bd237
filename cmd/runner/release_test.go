package main

import "testing"

const releaseSuites = `{name="one", tier="long", command="true"}, {name="two", tier="long", command="true"},
	{name="quick", tier="short", command="test ! -e .cache/fault"}, {name="endless", tier="chaos", command="false"}`

func TestReleaseResumesWhileTheCommitStaysTheSame(t *testing.T) {
	project(t, releaseSuites)
	expectUntil(t, "two: started", "release", options{}, false, "quick: passed.*one: passed")
	expect(t, "status", options{}, false, "one +long +passed", "two +long +not run", "run `make test-release`")
	expect(t, "release", options{}, true, "!quick: started", "!one: started", "two: passed", "!endless", "All suites")
	expect(t, "status", options{}, true)

	shell(t, commit+" --allow-empty")
	expect(t, "status", options{}, false, "3 of the suites")
	expect(t, "release", options{}, true, "quick: passed.*one: passed.*two: passed")
}

func TestReleaseFailsWithTheLatestResultOfASuite(t *testing.T) {
	project(t, releaseSuites)
	expect(t, "short", options{}, true)
	write(t, ".cache/fault", "")
	expect(t, "short", options{}, false)
	expect(t, "release", options{}, false, "quick: FAILED.*two: passed", "1 of the suites")
}

func TestReleaseAllowsNoSkip(t *testing.T) {
	project(t, `{name="script", tier="short", command="true", needs=["rare"]}`)
	expect(t, "release", options{}, false, "script +short +FAILED")
}

func TestReleaseNeedsACleanTreeAndAllTests(t *testing.T) {
	project(t, releaseSuites)
	expect(t, "release", options{suite: "one"}, false, "needs all its suites", "!started")
	expect(t, "release", options{tuned: "CAIRN_SIM_SEEDS"}, false, "CAIRN_SIM_SEEDS is set", "!started")
	expect(t, "release", options{}, true)
	write(t, "untracked", "")
	expect(t, "release", options{}, false, "uncommitted changes", "!started")
	expect(t, "status", options{}, false, "uncommitted changes")
}

func TestReleaseFailsIfTheCommitChangesDuringIt(t *testing.T) {
	project(t, `{name="one", tier="long", command="`+commit+` --allow-empty"}`)
	expect(t, "release", options{}, false, "commit has changed", "one +long +not run")
	expect(t, "status", options{}, false, "one +long +not run")
}
