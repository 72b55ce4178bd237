package volume_test

import (
	"cmp"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/spf13/cobra"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/api"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli"
	"github.com/cairnstore/cairn/cmd/cairn/internal/cli/command"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// changedBy runs a command with -o json, and returns its key "changed".
func changedBy(c *testkit.Cluster, line string) bool {
	c.T.Helper()
	out := c.OK(append(strings.Fields(line), "-o", "json")...)
	if !strings.HasPrefix(out, "[") {
		out = "[" + out + "]"
	}
	results := testkit.Decode[[]struct{ Changed *bool }](c.T, out)
	if len(results) == 0 || results[0].Changed == nil {
		c.T.Fatalf("%s does not say whether it has changed something: %s", line, out)
	}
	return *results[0].Changed
}

// failsWith requires an error that matches "KIND: TEXT", both as JSON and on the last line.
func failsWith(c *testkit.Cluster, line, pattern string) {
	c.T.Helper()
	r := c.Cairn(append(strings.Fields(line), "-o", "json")...)
	text := regexp.MustCompile(`(?m)^\{"error".*`).FindString(r.Err)
	f := testkit.Decode[api.Failure](c.T, cmp.Or(text, "{}")).Error
	exit := 1
	if f.Kind == "invalid" {
		exit = 2
	}
	if r.Status != exit || r.Out != "" || !regexp.MustCompile("^"+pattern).MatchString(f.Kind+": "+f.Text) || !strings.HasSuffix(strings.TrimSpace(r.Err), "cairn: "+f.Text) {
		c.T.Errorf("%s should fail with %q: %+v", line, pattern, r)
	}
}

// The commands of testdata/repeats.txt run twice. Every command with --if-exists or --if-not-exists must be among them.
func TestLongCommandsRepeat(t *testing.T) {
	testenv.Long(t)
	testkit.NeedQEMU(t)
	c := testkit.Up(t, testkit.Dir(t), "--hosts", "4", "--meta-nodes", "1", "--store-size", "1G")
	script, err := os.ReadFile("testdata/repeats.txt")
	c.Must(err)
	for name, content := range map[string]string{"disk.raw": strings.Repeat("data", 1<<18), "one": "#!/bin/sh\necho 1\n", "two": "#!/bin/sh\necho 2\n"} {
		c.Must(os.WriteFile(c.Beside(name), []byte(content), 0o600))
	}
	web := httptest.NewServer(http.FileServer(http.Dir(c.Beside(""))))
	defer web.Close()
	root, tried, id := cli.RootCommand(), map[string]bool{}, ""
	for line := range strings.Lines(string(script)) {
		expect, line, _ := strings.Cut(strings.NewReplacer("$DIR", c.Beside(""), "$URL", web.URL, "$ID", id).Replace(strings.TrimSpace(line)), " ")
		line, pattern, _ := strings.Cut(line, " ! ")
		switch expect {
		case "", "#":
		case "fails":
			failsWith(c, line, pattern)
		case "id":
			id = regexp.MustCompile(pattern).FindStringSubmatch(c.OK(strings.Fields(line)...))[1]
		case "acts":
			if !changedBy(c, line) {
				t.Errorf("%s reports no change", line)
			}
		default:
			if first, second := changedBy(c, line), changedBy(c, line); first != (expect == "once") || second {
				t.Errorf("%s: changed is %t, and then %t", line, first, second)
			}
		}
		if cmd, _, err := root.Find(strings.Fields(line)); err == nil && strings.Contains(line, " --if-") {
			tried[command.Canonical(cmd)] = true
		}
	}
	command.Walk(root, func(cmd *cobra.Command) {
		if cmp.Or(cmd.Flag("if-exists"), cmd.Flag("if-not-exists")) != nil && !cmd.HasSubCommands() && !tried[command.Canonical(cmd)] {
			t.Errorf("add `%s` to testdata/repeats.txt", cmd.CommandPath())
		}
	})
}

func TestVolumeSetSaysWhetherItChanged(t *testing.T) {
	c := testkit.Shared(t)
	c.OK("volume", "create", "v", "--size", "8M")
	for _, want := range []string{"volume v is updated", "volume v already has these settings"} {
		if r := c.Cairn("volume", "set", "v", "--tag", "a=b"); r.Status != 0 || strings.TrimSpace(r.Err) != want {
			t.Errorf("want %q: %+v", want, r)
		}
	}
}

func TestLongLostQuorumIsNotAbsence(t *testing.T) {
	testenv.Long(t)
	c := testkit.Up(t, testkit.Dir(t), "--processes", "--hosts", "1", "--meta-nodes", "3", "--store-size", "1G")
	c.Signal(syscall.SIGSTOP, "meta-2", "meta-3")
	defer c.Signal(syscall.SIGCONT, "meta-2", "meta-3")
	for _, line := range []string{"volume rm v --if-exists", "meta remove meta-9 --if-exists", "volume create v --size 8M --if-not-exists"} {
		failsWith(c, line, "(timeout|unavailable): ")
	}
}
