// This file runs the examples in the manual and compares their output with what the pages show.
// docs/dev/manual.md describes the conventions.

package manual_test

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// exampleWait bounds each command, and the wait for a listing to reach the state that a page shows.
const exampleWait = 90 * time.Second

// example is a command on a manual page.
type example struct {
	command  string
	hidden   bool   // from a setup comment, so it has no output on the page
	indent   string // of the code block
	from, to int    // the output is lines[from:to] of the page
}

// manualPage is a Markdown file with its examples.
type manualPage struct {
	path     string
	lines    []string
	examples []example
	needs    []string // external programs
}

var pageDirective = regexp.MustCompile(`^<!-- (setup|needs): (.*) -->$`)

func readManualPage(t *testing.T, path string) *manualPage {
	t.Helper()
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	p := &manualPage{path: path, lines: strings.Split(string(b), "\n")}
	inBlock, inExample := false, false
	for i, line := range p.lines {
		text := strings.TrimLeft(line, " ")
		directive := pageDirective.FindStringSubmatch(text)
		switch {
		case strings.HasPrefix(text, "```"):
			inBlock, inExample = text == "```console", false
		case inBlock && strings.HasPrefix(text, "$ "):
			p.examples = append(p.examples, example{command: text[2:], indent: strings.TrimSuffix(line, text), from: i + 1, to: i + 1})
			inExample = true
		case inExample:
			p.examples[len(p.examples)-1].to++
		case inBlock:
			t.Fatalf("%s:%d: a console block must start with a command", path, i+1)
		case directive != nil && directive[1] == "setup":
			p.examples = append(p.examples, example{command: directive[2], hidden: true})
		case directive != nil:
			p.needs = append(p.needs, strings.Fields(directive[2])...)
		}
	}
	return p
}

var (
	// readOnlyCommand matches commands that are safe to repeat until the cluster has settled.
	readOnlyCommand = regexp.MustCompile(`^(ssh \w+ )?cairn (status|\w+ (ls|show))\b`)
	// exactListing matches commands whose numbers are the same in every run.
	exactListing = regexp.MustCompile(`^(cairn (volume|snapshot|backup|image|tenant) ls|qemu-)`)
	// runSpecific matches times, IDs, tokens, and choices that the cluster makes at random.
	runSpecific = regexp.MustCompile(`\d{4}-\d\d-\d\d[T ]\d\d:\d\d(:\d\d)?\S*|\d{8}-\d{6}-\d{3}|https?://\S+|\b[0-9a-f]{8,}(-[0-9a-f]{4,})*\b|\b(host|meta)-\d\b|\b(leader|follower)\b`)
	quantity    = regexp.MustCompile(`\d+(\.\d+)?( ?([KMGT]i)?B\b| ?m?s\b| lines?\b)?`)
)

// outputMatches reports whether got is the output that a page shows for command.
func outputMatches(command, shown, got string) bool {
	normalize := func(text string) (lines []string) {
		if !strings.HasPrefix(command, "qemu-") { // its byte counts look like IDs
			text = runSpecific.ReplaceAllString(text, "*")
		}
		if !exactListing.MatchString(command) {
			text = quantity.ReplaceAllString(text, "*")
		}
		for line := range strings.Lines(text) {
			if words := strings.Fields(line); len(words) > 0 {
				lines = append(lines, strings.Join(words, " ")+"\n")
			}
		}
		return lines
	}
	pattern := "^"
	for _, line := range normalize(shown) {
		if line == "...\n" {
			pattern += `(.*\n)*`
		} else {
			pattern += regexp.QuoteMeta(line)
		}
	}
	return regexp.MustCompile(pattern + "$").MatchString(strings.Join(normalize(got), ""))
}

// check runs the page's examples in order with shell, which returns a command's combined output.
// With -update, check replaces output that does not match instead of failing.
func (p *manualPage) check(t *testing.T, shell func(command string) (string, error)) {
	t.Helper()
	var updated []string
	copied := 0
	for _, e := range p.examples {
		shown := strings.Join(p.lines[e.from:e.to], "\n")
		patience := exampleWait
		if *update {
			patience = 20 * time.Second
		}
		got, err := shell(e.command)
		for end := time.Now().Add(patience); readOnlyCommand.MatchString(e.command) && time.Now().Before(end); {
			if err == nil && (shown == "" || outputMatches(e.command, shown, got)) {
				break
			}
			time.Sleep(200 * time.Millisecond)
			got, err = shell(e.command)
		}
		switch {
		case err != nil:
			t.Fatalf("%s: $ %s\n%s%v", p.path, e.command, got, err)
		case e.hidden || outputMatches(e.command, shown, got):
		case !*update:
			t.Fatalf("%s:%d: $ %s\nprinted:\n%s\nbut the page shows:\n%s\nRun with -update if the change is intended.", p.path, e.from, e.command, got, shown)
		default:
			updated = append(updated, p.lines[copied:e.from]...)
			for line := range strings.Lines(got) {
				updated = append(updated, strings.TrimRight(e.indent+line, " \n"))
			}
			copied = e.to
		}
	}
	if copied > 0 {
		if err := os.WriteFile(p.path, []byte(strings.Join(append(updated, p.lines[copied:]...), "\n")), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

// exampleHome creates a home directory with bin/cairn. Its path is short because it will contain
// unix sockets.
func exampleHome(t *testing.T) string {
	t.Helper()
	home, err := os.MkdirTemp("", "cairn-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := os.RemoveAll(home); err != nil {
			t.Error(err)
		}
	})
	if err := os.Mkdir(filepath.Join(home, "bin"), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink(testenv.Binary(t), filepath.Join(home, "bin", "cairn")); err != nil {
		t.Fatal(err)
	}
	return home
}

// exampleShell runs commands as a reader would, in a home directory of its own.
type exampleShell struct {
	t    *testing.T
	home string
}

func (s exampleShell) command(ctx context.Context, line string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "bash", "-c", strings.ReplaceAll(line, "/mnt/", s.home+"/mnt-"))
	cmd.Dir = s.home
	cmd.Env = []string{"HOME=" + s.home, "PATH=" + s.home + "/bin:" + os.Getenv("PATH"), "TMPDIR=" + os.TempDir(), "CAIRN_SMARTCTL=", testkit.ShortLived}
	return cmd
}

// run returns the output of a command, with the paths that the pages use.
func (s exampleShell) run(line string) (string, error) {
	ctx, cancel := context.WithTimeout(s.t.Context(), exampleWait)
	defer cancel()
	var out []byte
	var err error
	if line == "cairn up" || strings.HasPrefix(line, "cairn up ") {
		out, err = s.startCluster(ctx, line)
	} else {
		out, err = s.command(ctx, line).CombinedOutput()
	}
	return strings.NewReplacer(s.home+"/mnt-", "/mnt/", s.home, "/home/you").Replace(string(out)), err
}

// startCluster leaves `cairn up` running until the test ends, and returns what it has printed by
// the time the cluster is healthy.
func (s exampleShell) startCluster(ctx context.Context, line string) ([]byte, error) {
	cmd := s.command(s.t.Context(), "exec "+line+" > up.out 2>&1")
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.WaitDelay = exampleWait
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	s.t.Cleanup(func() { s.t.Logf("%s: %v", line, cmd.Wait()) })
	status, err := s.command(ctx, "until grep -qs ready up.out && cairn status --exit-code > status.out 2>&1; do sleep 0.1; done").CombinedOutput()
	out, readErr := os.ReadFile(filepath.Join(s.home, "up.out"))
	if err != nil {
		return out, fmt.Errorf("the cluster did not become healthy: %w: %s", err, status)
	}
	return out, readErr
}

// TestManualExamples runs each page against a new local cluster. The pages that need separate machines
// have their own tests.
func TestManualExamples(t *testing.T) {
	t.Parallel()
	ran := 0
	for _, path := range manualPages(t) {
		p := readManualPage(t, path)
		if len(p.examples) == 0 || path == threeMachinesPage || path == disasterPage || path == secondSitePage {
			continue
		}
		ran++
		t.Run(strings.TrimSuffix(filepath.Base(path), ".md"), func(t *testing.T) {
			t.Parallel()
			if testing.Short() && !strings.Contains(path, "/tutorials/") {
				t.Skip("-short runs the tutorials only")
			}
			testenv.Programs(t, append(p.needs, "bash")...)
			s := exampleShell{t, exampleHome(t)}
			if !slices.ContainsFunc(p.examples, func(e example) bool { return strings.HasPrefix(e.command, "cairn up") }) {
				if out, err := s.run("cairn up"); err != nil {
					t.Fatalf("%s%v", out, err)
				}
			}
			p.check(t, s.run)
		})
	}
	if ran < 10 {
		t.Errorf("only %d pages have examples", ran)
	}
}

func TestManualOutputComparison(t *testing.T) {
	for _, c := range []struct {
		command, shown, got string
		want                bool
	}{
		{"cairn volume ls", "db  1 GiB  host-1  healthy", "db 1 GiB   host-2 healthy\n", true},
		{"cairn volume ls", "db  1 GiB  healthy", "db  2 GiB  healthy\n", false},
		{"cairn volume ls", "db  1 GiB  healthy", "db  1 GiB  degraded\n", false},
		{"cairn store ls", "26f39751  16 KiB  ok", "15050824  8.1 MiB  ok\n", true},
		{"cairn down", "", "unexpected\n", false},
		{"cairn status", "healthy", "", false},
		{"qemu-io", "read 10485760 bytes\n...", "read 10485760 bytes\n1 ops\n", true},
		{"qemu-io", "read 10485760 bytes\n...", "read 20971520 bytes\n1 ops\n", false},
		{"qemu-io", "read 1 bytes\n...", "Pattern verification failed\nread 1 bytes\n", false},
	} {
		if got := outputMatches(c.command, c.shown, c.got); got != c.want {
			t.Errorf("%s: page %q, output %q: match is %v", c.command, c.shown, c.got, got)
		}
	}
}
