package cluster_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	"github.com/cairnstore/cairn/internal/linux"
)

// withWrongClocks makes the test use a cairn with testdata/clock added to its main package. Patching package time
// instead would recompile everything.
func withWrongClocks(t *testing.T) (setClocks func(string)) {
	t.Helper()
	if runtime.GOARCH != "amd64" {
		t.Skip("the wrong clock is written for amd64")
	}
	testenv.Programs(t, "go")
	here, err := os.Getwd()
	if err != nil {
		t.Fatal(err)
	}
	added := map[string]string{}
	for _, name := range []string{"clock.go", "clock_amd64.s"} {
		added[filepath.Join(here, "..", "..", name)] = filepath.Join(here, "testdata", "clock", name)
	}
	b, err := json.Marshal(map[string]any{"Replace": added})
	dir := t.TempDir()
	overlay, program := filepath.Join(dir, "overlay"), filepath.Join(dir, "cairn")
	if err := errors.Join(err, os.WriteFile(overlay, b, 0o600)); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command("go", "build", "-trimpath", "-ldflags=-checklinkname=0", "-overlay", overlay, "-o", program, "../..").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	file := filepath.Join(dir, "clocks")
	t.Setenv("CAIRN_BIN", program)
	t.Setenv("CAIRN_TEST_CLOCKS", file)
	return func(clocks string) {
		if err := linux.Replace(file, []byte(clocks)); err != nil {
			t.Fatal(err)
		}
	}
}

// Clocks that are off by a year, in either direction, do not keep machines from connecting.
// Startup, login and volume takeover work, and still do after the clocks are changed.
func TestLongClusterToleratesClockSkew(t *testing.T) {
	testenv.Long(t)
	setClocks := withWrongClocks(t)
	d := testkit.Dir(t)
	for i, clocks := range []string{
		"/meta-1/ -31536000 /meta-2/ 31536000 /host-1/ 31536000 /host-2/ -31536000",
		"/meta- 31536000 /host- 31536000",
		"",
	} {
		setClocks(clocks)
		n := testkit.Up(t, d, "--processes")
		if i == 0 {
			const month = 30 * 24 * 3600 * 1000
			if ms := testkit.Decode[[]health.MetaNode](t, n.OK("meta", "ls", "-o", "json")); !slices.ContainsFunc(ms, func(m health.MetaNode) bool { return m.ClockMs < -month }) {
				t.Fatalf("no clock is wrong: %+v", ms)
			}
			n.AwaitFinding("clock-skew", "synchronize the clocks")
			n.OK("volume", "create", "v", "--size", "64M", "--encrypt")
		} else {
			testkit.Tool(t, "qemu-io", "-f", "raw", n.OK("volume", "attach", "v", "--host", "host-3", "--takeover"), "-c", "read -P "+string(rune('0'+i))+" 0 1M")
		}
		for _, host := range []string{"host-1", "host-2"} {
			uri := n.OK("volume", "attach", "v", "--host", host, "--takeover")
			testkit.Tool(t, "qemu-io", "-f", "raw", uri, "-c", "write -P "+string(rune('1'+i))+" 0 1M", "-c", "flush")
		}
		testkit.Until(t, "one node leads throughout a login", func() bool {
			leader := n.Leader()
			r := testkit.Run(t, testkit.Binary(t), "login", n.OK("user", "add", "ann"), "--to", filepath.Join(t.TempDir(), "key"))
			if r.Status != 0 && n.Leader() != leader { // a token also expires by the next leader's clock
				return false
			}
			if r.Status != 0 {
				t.Errorf("with clocks %q nobody gets in: %s", clocks, r.Err)
			}
			return true
		})
		if clocks == "" {
			n.AwaitRecovery()
		}
		n.Interrupt()
	}
}

// The clocks of a running cluster jump, on the leader's machine and on all. No client is disconnected,
// nothing expires early, and policies and their tasks keep running.
func TestLongClockSteps(t *testing.T) {
	testenv.Long(t)
	setClocks := withWrongClocks(t)
	c := testkit.NewMachines(t)
	c.StartAll("meta", 3, "timeout_ms = 2000")
	c.Start(configureThinHost(c, 1))
	c.Start(configureThinHost(c, 2))
	c.OK("secure")
	testkit.Until(t, "authentication is required", func() bool { return c.Cairn("secure", "--require").Status == testkit.ExitOK })
	l := loadNewVolume(c, "--replicas", "2")
	c.OK("volume", "create", "deleted", "--size", "8M", "--replicas", "2")
	c.OK("volume", "rm", "deleted")
	c.OK("repo", "add", "nas", c.Beside("repo"), "--hosts", "all", "--no-encrypt")
	c.OK("volume", "create", "saved", "--size", "8M", "--replicas", "2")
	c.OK("protect", "set", "backups", "--volume", "saved", "--every", "300d", "--to", "nas", "--keep-backups", "last=20")
	c.OK("protect", "set", "often", "--volume", "v", "--every", "10s", "--keep", "last=2")

	const years = 3 * 365 * 24 * time.Hour
	for i, step := range []struct {
		all bool
		to  time.Duration
	}{{false, 10 * time.Minute}, {false, -10 * time.Minute}, {false, years}, {false, -years},
		{true, 30 * time.Minute}, {true, -30 * time.Minute}, {true, years}, {true, -years}, {true, 0}} {
		t.Logf("off by %v; on all machines: %v", step.to, step.all)
		clocks := fmt.Sprintf("/ %d", step.to/time.Second)
		if !step.all {
			clocks = fmt.Sprintf("/%s.toml %d /host-1.toml %[2]d", c.Leader(), step.to/time.Second)
		}
		adjustments := func() int { return strings.Count(c.OK("events"), "cluster time adjusted") }
		before := adjustments()
		if setClocks(clocks); step.all {
			testkit.Until(t, "the cluster follows its clocks", func() bool { return adjustments() > before })
		} else {
			c.AwaitFinding("clock-skew", "synchronize the clocks")
		}
		snapshots := func() []struct{ Name string } {
			return testkit.Decode[[]struct{ Name string }](t, c.OK("snapshot", "ls", "v", "-o", "json"))
		}
		old := snapshots()
		l.awaitProgress(t)
		c.WriteTo("saved", byte(i+1))
		c.OK("protect", "run", "backups")
		testkit.Until(t, "the schedule continues", func() bool {
			return slices.ContainsFunc(snapshots(), func(s struct{ Name string }) bool { return !slices.Contains(old, s) })
		})
		testkit.Tool(t, c.Program, "login", c.OK("user", "add", fmt.Sprint("user", i)), "--to", filepath.Join(t.TempDir(), "key"))
	}
	c.OK("volume", "undelete", "deleted")
	if r := c.Cairn("backup", "restore", "nas", "saved", "restored"); r.Status != testkit.ExitOK {
		_, advised, _ := strings.Cut(r.Err, "the newest with a past date as ")
		t.Log(r.Err)
		c.OK("backup", "restore", "nas", advised, "restored")
	}
	if got, want := c.Image("restored")[0], c.Image("saved")[0]; got != want {
		t.Errorf("the newest backup is that of step %d, want %d", got, want)
	}
	c.OK("protect", "rm", "often")
	c.AwaitRecovery()
	l.verify(c)
}
