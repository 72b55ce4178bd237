package main

import (
	"fmt"
	"os"
	"testing"
	"time"
)

func TestShortRunsTakeTurnsAcrossCommits(t *testing.T) {
	project(t, `{name="a", tier="chaos", command="true"}, {name="b", tier="chaos", command="true"}, {name="c", tier="chaos", command="true"}`)
	expect(t, "chaos", options{length: 25 * time.Minute}, true, "a: passed.*b: passed", "!c: started", `c +0 +0 +0s +-`)
	shell(t, "touch source; "+commit+"; touch uncommitted")
	expect(t, "chaos", options{length: 20 * time.Minute}, true, "c: passed.*a: passed", "!b: started", `a +2 +0 +20m0s`)
	expectUntil(t, "c: started", "chaos", options{length: time.Hour}, false, "b: passed")
	expect(t, "chaos", options{}, true, "c: passed.*a: passed.*b: passed", "\n3 passed")
	expect(t, "chaos", options{length: 70 * time.Minute}, true, "\n7 passed")
}

func TestSuiteThatDoesNotFitBeginsTheNextRun(t *testing.T) {
	project(t, `{name="a", tier="chaos", command="true"}, {name="soak", tier="chaos", command="true", minutes=120}, {name="b", tier="chaos", command="true"}`)
	expect(t, "chaos", options{length: 30 * time.Minute}, true, "a: passed.*b: passed.*a: passed", "!soak: started")
	expect(t, "chaos", options{length: 30 * time.Minute}, true, "its budget is 120 minutes.*soak: passed.*b: passed")
}

func TestSuiteThatCannotRunGivesUpItsTurn(t *testing.T) {
	project(t, `{name="rare", tier="chaos", command="true", needs=["rare"], env=["N=$SEED"]}, {name="a", tier="chaos", command="true"}`)
	expect(t, "chaos", options{length: time.Minute}, true, "rare: incomplete", "!a: started")
	expect(t, "chaos", options{length: time.Minute}, true, "a: passed", "!rare: incomplete")
}

func TestEachTurnGetsANewSeed(t *testing.T) {
	project(t, `{name="a", tier="chaos", command="echo $N >>.cache/seeds", env=["N=$SEED"]}`)
	expect(t, "chaos", options{length: 30 * time.Minute}, true, `a +3 +0 +30m0s +\w+ 1970-01-01 +\d+ \d+ \d+\n`)
	r, err := readRecord()
	if err != nil {
		t.Fatal(err)
	}
	used, err := os.ReadFile(".cache/seeds")
	if want := fmt.Sprintf("%d\n%d\n%d\n", r[0].seed, r[1].seed, r[2].seed); err != nil || string(used) != want || r[0].seed == r[1].seed && r[1].seed == r[2].seed {
		t.Errorf("the suite got the seeds %q, and the record has %q: %v", used, want, err)
	}
	shell(t, "test $(ls "+outputDir+"/*.log) = "+outputDir+"/a.log")
}

func TestFailureIsListedUntilItsSeedPasses(t *testing.T) {
	project(t, `{name="a", tier="chaos", command="echo got $N; test $N != 7 || test -e fix", env=["N=$SEED"]}`)
	const replay = `make chaos SUITE=a SEED=7 # on \w+; see .cache/test/a.7.log`
	expect(t, "chaos", options{seed: 7, length: time.Hour}, false, replay, "0 passed, 1 failed")
	expect(t, "chaos", options{seed: 8}, true, replay, `a +1 +1 +20m0s .* 7 8\n`)
	expect(t, "status", options{}, true, replay)
	shell(t, "grep -qx 'got 7' "+outputDir+"/a.7.log; touch fix")
	expect(t, "chaos", options{suite: "a", seed: 7}, true, "!SEED=7")
}
