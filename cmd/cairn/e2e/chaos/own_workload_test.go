package chaos_test

import (
	"bytes"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chaos/check"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/chaos/storm/report"
	"github.com/cairnstore/cairn/chaos/storm/scenario"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// scenarioFile writes a scenario, whose lines may be separated by " ; ".
func scenarioFile(t *testing.T, text string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "mine.txt")
	if err := os.WriteFile(file, []byte(strings.ReplaceAll(text, " ; ", "\n")), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

// small is the cheapest cluster, with one fault.
const small = "hosts 1 ; metas 1 ; load blocks 1000 ; at 100ms pause meta 100ms ; "

// The program is killed with its machine, and starts again after its data was checked.
func TestChaosRunOwnProgram(t *testing.T) {
	t.Parallel()
	testenv.Programs(t, "qemu-io", "nft")
	r, rep := runChaos(t, scenarioFile(t, `hosts 2 ; metas 1 ; load blocks 1000 ; patience 3m ; then unplug all ; then steal host-2
load exec qemu-io -f raw "$CAIRN_CHAOS_URI" -c 'write -P 7 0 1M' -c flush >/dev/null && echo "wrote # to $CAIRN_CHAOS_URI"
verify exec qemu-io -f raw "$CAIRN_CHAOS_URI" -c 'read -P 7 0 1M'`))
	if r.Status != testkit.ExitOK || rep.Guarantee("exec").Tested != 2 {
		t.Fatalf("status %d: %s\n%s", r.Status, r.Out, r.Err)
	}
	out := rep.Rounds[0].Output
	if strings.Count(out, "read 1048576/1048576 bytes") != 3 || !strings.Contains(out, "wrote # to nbd+unix://") || !strings.Contains(out, "host-2/nbd.sock") {
		t.Errorf("the data was not checked after each outage and at the end, or the program has not moved:\n%s", out)
	}
	if page, err := rep.HTML(); err != nil || !bytes.Contains(page, []byte("wrote # to")) {
		t.Errorf("the page lacks the output: %v", err)
	}
}

func TestChaosRunFailsWithOwnProgram(t *testing.T) {
	t.Parallel()
	for lines, says := range map[string]string{
		"load exec echo my words; exit 3":                     "`load exec` failed: exit status 3",
		"load exec true ; verify exec echo my words && false": "`verify exec` failed: exit status 1",
		"load exec echo my words; sleep 1000 ; patience 10s":  "the program hangs, and was killed",
	} {
		r, rep := runChaos(t, scenarioFile(t, small+lines))
		if r.Status != testkit.ExitFailed || rep == nil || rep.Guarantee("exec").Verdict != report.Failed {
			t.Fatalf("%s: status %d: %s\n%s", lines, r.Status, r.Out, r.Err)
		}
		testkit.WantText(t, testkit.Result{Err: r.Err}, says, "\nmy words\n")
	}
}

// The failure needs the cluster, the program and the second round of the first run.
func TestChaosRunRepeatsFromItsOutput(t *testing.T) {
	t.Parallel()
	first, want := runChaos(t, scenarioFile(t, "volume 128M 1 encrypted ; "+small+"round ; then restart meta ; load exec exit 3"), "--seed", "9")
	again, got := runChaos(t, scenarioFile(t, first.Out))
	if want == nil || got == nil || len(got.Rounds) != 2 || got.Why != want.Why || got.Verdict != report.Failed {
		t.Fatalf("%s%s\nand then\n%s%s", first.Out, first.Err, again.Out, again.Err)
	}
	saved, err := scenario.Parse("saved", again.Out)
	if err != nil || saved.Hosts != 1 || !saved.Encrypted || got.Seed != 9 || len(saved.Script.Rules) != 1 {
		t.Errorf("%v: %s", err, again.Out)
	}
}

func TestChaosScenariosAreShownAndValidated(t *testing.T) {
	t.Parallel()
	testenv.Programs(t, "nft")
	cairn := func(args ...string) testkit.Result {
		return testkit.Run(t, testkit.Binary(t), append([]string{"chaos"}, args...)...)
	}
	testkit.WantText(t, cairn("validate", scenarioFile(t, cairn("show", "power-cut").Out)), "is valid")
	for text, says := range map[string]string{
		"load exec ./absent --now":    "cannot run ./absent",
		"load exec echo 'a":           "is no shell command",
		"verify exec true":            "add load exec",
		"then kill host-4":            `"kill host-4" has no target`,
		"load exec true":              "has no fault",
		"round ; # two ; hosts 4":     `line 3, "hosts 4": all rounds share this`,
		"round ; round ; at 1s burn ": "line 3",
	} {
		if r := cairn("validate", scenarioFile(t, text)); r.Status != testkit.ExitUsage || !strings.Contains(r.Err, says) {
			t.Errorf("%q: status %d: %s", text, r.Status, r.Err)
		}
	}
}

func TestChaosHistoriesAreCheckedAgain(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	for read, status := range map[check.Value]int{5: testkit.ExitOK, 0: testkit.ExitFailed} {
		h, file := check.NewHistory(), filepath.Join(dir, "history.json")
		h.Add(check.Op{Kind: check.Write, Value: 5, InvokeNs: 1, ReturnNs: 2})
		h.Add(check.Op{Kind: check.Read, Value: read, InvokeNs: 3, ReturnNs: 4})
		if err := h.Save(file); err != nil {
			t.Fatal(err)
		}
		if r := testkit.Run(t, testkit.Binary(t), "chaos", "recheck", file); r.Status != status {
			t.Errorf("a read of %v: %+v", read, r)
		}
	}
	if r := testkit.Run(t, testkit.Binary(t), "chaos", "recheck", scenarioFile(t, `{"other":1}`)); r.Status != testkit.ExitUsage {
		t.Errorf("another JSON file: %+v", r)
	}
	name := filepath.Join(dir, "report")
	if err := (&report.Report{Version: report.Version, Replay: "cairn chaos run crashes --seed 3"}).Write(name); err != nil {
		t.Fatal(err)
	}
	for _, command := range []string{"recheck", "replay"} {
		testkit.WantText(t, testkit.Run(t, testkit.Binary(t), "chaos", command, name+".json"), "cairn chaos run crashes --seed 3")
	}
}

func TestLongPostgreSQL(t *testing.T) {
	testenv.Long(t)
	testenv.Root(t)
	testenv.Programs(t, "qemu-storage-daemon", "psql", "nft", "mkfs.ext4", "/dev/fuse", "/dev/loop-control")
	t.Chdir("../../../../chaos/example/postgresql")
	r, rep := runChaos(t, "scenario.txt")
	if r.Status != testkit.ExitOK || !regexp.MustCompile(`\n0 of [1-9]\d+ acknowledged commits are lost`).MatchString(rep.Rounds[0].Output) {
		t.Fatalf("status %d: %s\n%s", r.Status, r.Out, r.Err)
	}
	r, rep = runChaos(t, scenarioFile(t, "hosts 1 ; metas 1 ; load blocks 300 ; patience 5m ; then unplug all ; "+
		"load exec ./database.sh commit -c fsync=off ; verify exec ./database.sh check"))
	if r.Status != testkit.ExitFailed || !regexp.MustCompile(`\n[1-9]\d* of \d+ acknowledged commits are lost`).MatchString(rep.Rounds[0].Output) {
		t.Errorf("with fsync=off: status %d: %s\n%s", r.Status, r.Out, r.Err)
	}
}
