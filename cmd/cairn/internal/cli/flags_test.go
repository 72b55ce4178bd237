package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/cairnstore/cairn/proto/status"
)

// Every duration flag accepts days.
func TestDurationFlagsAcceptDays(t *testing.T) {
	var walk func(c *cobra.Command)
	walk = func(c *cobra.Command) {
		c.Flags().VisitAll(func(f *pflag.Flag) {
			if f.Value.Type() == "duration" {
				if err := f.Value.Set("2d"); err != nil || f.Value.String() != "48h0m0s" {
					t.Errorf("%s --%s 2d is %s, %v", c.CommandPath(), f.Name, f.Value, err)
				}
			}
		})
		for _, s := range c.Commands() {
			walk(s)
		}
	}
	walk(RootCommand())
}

// The error for an invalid flag value says what a valid one is.
func TestFlagErrors(t *testing.T) {
	const count = "must be a non-negative integer"
	for arg, says := range map[string]string{"--iops=5k": count, "--iops=-1": count, "--replicas=two": count, "--burst=soon": "as in 30s"} {
		if err := findCommand(t, "volume set").ParseFlags([]string{arg}); err == nil || !strings.Contains(err.Error(), says) {
			t.Errorf("%s: %v", arg, err)
		}
	}
	if err := findCommand(t, "volume create").ParseFlags([]string{"--thick=maybe"}); err == nil || !strings.HasSuffix(err.Error(), "must be true or false") {
		t.Errorf("%v", err)
	}
}

func TestNoFlagErrorNamesAGoFunction(t *testing.T) {
	var walk func(c *cobra.Command)
	walk = func(c *cobra.Command) {
		c.LocalFlags().VisitAll(func(f *pflag.Flag) {
			for _, value := range []string{"x", "x=x", strings.Repeat("9", 30)} {
				if err := f.Value.Set(value); err != nil && strings.Contains(flagErrorText(err), "strconv") {
					t.Errorf("%s --%s: %v", c.CommandPath(), f.Name, err)
				}
			}
		})
		for _, s := range c.Commands() {
			walk(s)
		}
	}
	walk(RootCommand())
}

// A definition that could never start is refused when the VM is created.
func TestVMCreateRefusesInvalidDefinitions(t *testing.T) {
	t.Setenv("CAIRN_DIR", t.TempDir())
	for args, says := range map[string]string{"--memory 512": "add a unit, as in 512M", "--memory 8M": "16 MiB to 4 TiB", "--cpus 0": "0 CPUs", "--append quiet": "without a kernel",
		"--volume w": "give the others with --disk"} {
		cmd := RootCommand()
		cmd.SetArgs(append([]string{"vm", "create", "web", "--volume", "v"}, strings.Fields(args)...))
		if err := cmd.ExecuteContext(t.Context()); err == nil || !strings.Contains(err.Error(), says) {
			t.Errorf("%s: %v", args, err)
		}
	}
}

// A variable in the environment must not send a command to another cluster than the one that it names.
func TestDirFlagBeatsMetaVariable(t *testing.T) {
	dir, empty := t.TempDir(), t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "cluster.json"), []byte(`{"version": 1, "meta": [{"api": "127.0.0.1:1"}]}`), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct{ variable, args, want string }{
		{"127.0.0.1:2", "--dir " + dir, ""},
		{"127.0.0.1:1", "--dir " + dir, "127.0.0.1:1"},
		{"127.0.0.1:2", "--dir " + empty, "127.0.0.1:2"},
		{"127.0.0.1:2", "--meta 127.0.0.1:3 --dir " + dir, "127.0.0.1:3"},
		{"127.0.0.1:2", "", "127.0.0.1:2"},
	} {
		t.Setenv("CAIRN_META", c.variable)
		t.Setenv("CAIRN_DIR", dir)
		root, got := RootCommand(), "not run"
		root.AddCommand(&cobra.Command{Use: "probe", Run: func(cmd *cobra.Command, _ []string) { got = cmd.Flag("meta").Value.String() }})
		root.SetArgs(strings.Fields("probe " + c.args))
		if err := root.Execute(); err != nil || got != c.want {
			t.Errorf("%+v: --meta is %q, %v", c, got, err)
		}
	}
}

// findCommand returns a command of a new tree.
func findCommand(t *testing.T, path string) *cobra.Command {
	t.Helper()
	cmd, rest, err := RootCommand().Find(strings.Fields(path))
	if err != nil || len(rest) > 0 {
		t.Fatalf("there is no command `cairn %s`: %v", path, err)
	}
	return cmd
}

// These need no cluster to be refused. An empty value, as from an unset shell variable, must not select a default.
func TestUsageErrorsComeBeforeConnecting(t *testing.T) {
	t.Setenv("CAIRN_DIR", t.TempDir())
	for _, line := range []string{"vm set m --restart=", "vm set m --class=", "user add u --role=", "api token u --role=", "user add u --role x", "user set u",
		"host maintenance h", "store scrub s --pace 0", "meta add --api x", "vm stop m --timeout 0", "vm reboot m --timeout 2h", "vm set m", "vm set m --cpus 0"} {
		root := RootCommand()
		root.SetArgs(strings.Fields(line))
		if err := root.ExecuteContext(t.Context()); status.Of(err) != status.Invalid {
			t.Errorf("%s: %v", line, err)
		}
	}
}
