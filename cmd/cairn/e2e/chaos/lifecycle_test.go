package chaos_test

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/chaos/lifecycle"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// readOnly are the commands that change nothing in a cluster.
var readOnly = []string{
	"audit", "df", "events", "status", "support", "top", "version", "why", "manual", "completion", "help",
	"config check", "config sample", "device ls", "host devices", "host here", "host ls", "host show", "image ls", "key ls",
	"meta audit", "meta ls", "net show", "place explain", "place simulate", "repo recovery", "route ls", "route watch",
	"store dump", "store ls", "store rescue", "store show", "tenant ls", "user ls",
	"protect ls", "protect show", "repo ls", "repo show", "standby ls", "task ls", "task show", "vm backup ls", "vm snapshot ls",
	"vm console", "vm display", "vm logs", "vm ls", "vm network ls", "vm show", "vm xml",
	"backup attach", "volume backup export", "volume backup ls", "volume backup show", "volume backup verify",
	"volume diff", "volume ls", "volume map", "volume show", "volume snapshot ls", "volume stats", "volume xml",
}

// notInLifecycle are the commands that change something and that the lifecycle test does not
// draw, by reason. A name stands for all commands below it.
var notInLifecycle = map[string][]string{
	"it is `store retire --undo`":                                                                 {"store resume"},
	"every round sets up and runs its cluster with them":                                          {"config new", "config key", "host run", "meta run"},
	"it changes only scratch volumes of its own":                                                  {"bench cluster"},
	"they make a cluster of their own":                                                            {"up", "down", "demo", "bench", "chaos", "net lab"},
	"they need a guest agent, libvirt or more hosts; their own tests and the simulator have them": {"vm exec", "host witnesses", "libvirt"},
	"they change a VM's transports or networks, which the test's guest does not use":              {"vm disk set", "vm nic set", "vm network create", "vm network rm"},
	"they need the kernel's NBD client; chaos/rig/guest tests them in a guest":                    {"device", "csi"},
	"they change routes, not storage; `chaos run fabric` breaks the network":                      {"net run", "route add", "route rm"},
	"they change who has access, not what is stored":                                              {"user", "login", "logout", "api token", "secure"},
	"an image is an import and a snapshot, which are drawn":                                       {"image import", "image rm"},
	"it binds only callers other than administrators, and rounds have none":                       {"volume retention"},
	"it deletes the copy of another cluster's data, and rounds have one cluster":                  {"standby rm"},
	"they change who is told of problems, not what is stored":                                     {"notify"},
	"they change only who may clone an image":                                                     {"image share", "image unshare"},
	"they run Argon2id for a second; chunk/backup interrupts them at every operation":             {"repo encrypt", "repo passphrase"},
	"it declares another key file to be the right one, and rounds have only right ones":           {"key adopt"},
}

// A new command must join the lifecycle test, or be listed above.
func TestEveryMutatingCommandIsInTheLifecycleTest(t *testing.T) {
	listed := slices.Clone(readOnly)
	for _, names := range notInLifecycle {
		listed = append(listed, names...)
	}
	listed = testkit.PrimaryNames(cli.RootCommand(), listed)
	drawn, exists := testkit.PrimaryNames(cli.RootCommand(), lifecycle.Commands()), map[string]bool{"help": true, "completion": true}
	var walk func(c *cobra.Command, covered bool)
	walk = func(c *cobra.Command, covered bool) {
		name := testkit.PrimaryName(c)
		exists[name] = true
		covered = covered || slices.Contains(listed, name)
		switch isDrawn := slices.Contains(drawn, name); {
		case covered && isDrawn:
			t.Errorf("the lifecycle test draws `cairn %s`: take it off the list", name)
		case !covered && !isDrawn && !c.HasSubCommands():
			t.Errorf("`cairn %s` is not in the lifecycle test: add an operation to chaos/lifecycle, or list it here with a reason", name)
		}
		for _, sub := range c.Commands() {
			walk(sub, covered)
		}
	}
	walk(cli.RootCommand(), false)
	for _, name := range slices.Concat(listed, drawn) {
		if !exists[name] {
			t.Errorf("there is no command `cairn %s`", name)
		}
	}
}

// lifecycleRun runs the lifecycle test, and returns its report with the log of its first failure.
func lifecycleRun(t *testing.T, args ...string) (status int, report lifecycle.Report, log string) {
	testenv.Root(t)
	t.Helper()
	name := filepath.Join(t.ArtifactDir(), "report")
	ctx := t.Context()
	if deadline, ok := t.Deadline(); ok { // after a timeout of the test, the run would go on and report to nobody
		var cancel context.CancelFunc
		ctx, cancel = context.WithDeadline(ctx, deadline.Add(-time.Minute))
		defer cancel()
	}
	cmd := exec.CommandContext(ctx, testkit.Binary(t), append([]string{"chaos", "run", "lifecycle", "--report", name, "-o", "json"}, args...)...)
	var progress bytes.Buffer
	cmd.Stderr, cmd.Cancel = io.MultiWriter(&progress, t.Output()), func() error { return cmd.Process.Signal(os.Interrupt) }
	printed, err := cmd.Output()
	out := progress.Bytes()
	saved, readErr := os.ReadFile(name + ".json")
	if readErr != nil {
		t.Fatalf("%v, %v: %s", err, readErr, out)
	}
	if err := json.Unmarshal(printed, &report); err != nil || !bytes.Equal(printed, saved) {
		t.Fatalf("-o json does not print the report (%v):\n%s", err, printed)
	}
	for _, f := range report.Failures {
		t.Logf("round %d: %s\n%s", f.Round, f.Why, f.Script)
	}
	if logs, _ := filepath.Glob(name + "-round-*.log"); len(logs) > 0 {
		b, _ := os.ReadFile(logs[0])
		out = append(out, b...)
	}
	return cmd.ProcessState.ExitCode(), report, string(out)
}

func TestLifecycleSeeds(t *testing.T) {
	for _, seed := range []string{"1", "2", "3"} {
		t.Run(seed, func(t *testing.T) {
			t.Parallel()
			status, report, log := lifecycleRun(t, "--seed", seed, "--steps", "20", "--shrink", "0", "--patience", "3m")
			if status != testkit.ExitOK || report.Verdict != "passed" || report.Steps < 20 {
				t.Errorf("status %d, %s\n%s", status, report.Summary(), log)
			}
		})
	}
}

// The guests' blocks are compressed on one host, and then copied, merged, backed up and rescued.
func TestLifecycleWithCompression(t *testing.T) {
	t.Parallel()
	status, report, log := lifecycleRun(t, "--script", "testdata/compression.script", "--shrink", "0", "--patience", "3m")
	if t.Logf("compression has saved %d bytes", report.SavedBytes); status != testkit.ExitOK || report.SavedBytes == 0 {
		t.Errorf("status %d\n%s", status, log)
	}
}

// A program whose rollback does nothing is caught, and the failure is shrunk to the steps it needs.
func TestLongLifecycleShrinksAFailure(t *testing.T) {
	testenv.Long(t)
	dir := t.TempDir()
	program, script := filepath.Join(dir, "cairn"), filepath.Join(dir, "script.txt")
	const needed = "cluster 1 1 1 1G\ncreate v1 64M 1 unencrypted\nsnapshot v1 s1\nattach v1 host-1\nwrite v1 1\ndetach v1 flush\nrollback v1 s1\n"
	for name, text := range map[string]string{
		program: "#!/bin/sh\n[ \"$2\" = rollback ] && exit 0\nexec '" + testkit.Binary(t) + "' \"$@\"\n",
		script:  needed + "set-limits v1 x 0 ! kill 1 0s repeat\n",
	} {
		if err := os.WriteFile(name, []byte(text), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	status, report, log := lifecycleRun(t, "--program", program, "--script", script, "--jobs", "8")
	if status != testkit.ExitFailed || len(report.Failures) != 1 || report.Failures[0].Rule != "data" || report.Failures[0].Script != needed {
		t.Errorf("status %d\n%s", status, log)
	}
}

func TestLifecycleRefusesBadInput(t *testing.T) {
	for says, args := range map[string][]string{
		"--for does not apply":             {"lifecycle", "--for", "1m"},
		"--steps does not apply":           {"crashes", "--steps", "5"},
		"such as 2/3":                      {"lifecycle", "--part", "4/3"},
		"cannot be combined with --guests": {"lifecycle", "--sick-disks", "--guests"},
		"1 to 64 jobs":                     {"lifecycle", "--jobs", "0"},
		"--program must be a cairn binary": {"lifecycle", "--program", t.TempDir()},
	} {
		if r := testkit.Run(t, testkit.Binary(t), append([]string{"chaos", "run"}, args...)...); r.Status != testkit.ExitUsage || !strings.Contains(r.Err, says) {
			t.Errorf("%v: status %d: %s", args, r.Status, r.Err)
		}
	}
}

// Scripts with which the lifecycle test has found a fault.
func TestLifecycleScripts(t *testing.T) { lifecycleScripts(t, "testdata/lifecycle/*.txt") }

func lifecycleScripts(t *testing.T, pattern string) {
	scripts, err := filepath.Glob(pattern)
	if err != nil || len(scripts) == 0 {
		t.Fatalf("%d scripts: %v", len(scripts), err)
	}
	for _, script := range scripts {
		t.Run(filepath.Base(script), func(t *testing.T) {
			t.Parallel()
			if status, _, log := lifecycleRun(t, "--script", script, "--shrink", "0", "--patience", "3m"); status != testkit.ExitOK {
				t.Errorf("status %d\n%s", status, log)
			}
		})
	}
}
