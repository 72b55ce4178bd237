package cluster

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/proto/status"
)

// addedCluster returns a supervised cluster of one host, which is a script that logs its boot ID and disk rules.
func addedCluster(t *testing.T) (*Cluster, *Daemon) {
	c, err := New(Config{Bin: "/bin/sh", SickDisks: true})
	succeed(t, err)
	t.Cleanup(func() { succeed(t, errors.Join(c.Abort(), c.Close())) })
	d := c.Add(&Daemon{Name: "host-1", Wrapper: []string{"sh", "-c", `echo $CAIRN_DISK_RULES; cat /proc/sys/kernel/random/boot_id; echo ready; exec sleep 1000`}})
	succeed(t, c.Daemons("").Start(t.Context()))
	supervised := make(chan error)
	go func() { supervised <- c.Supervise(t.Context()) }()
	t.Cleanup(func() { succeed(t, <-supervised) })
	return c, d
}

func awaitSuccessor(t *testing.T, d *Daemon, old *Process) {
	t.Helper()
	succeed(t, machines.Wait{}.UntilTrue(t.Context(), "it is restarted", func() bool { return d.Process() != old }))
	succeed(t, d.WaitReady(t.Context()))
}

func TestAddedDaemonIsLostAndComesBack(t *testing.T) {
	c, d := addedCluster(t)
	old := d.Process()
	if pids, err := c.Pids(); err != nil || !slices.Equal(pids, []int{old.Pid()}) {
		t.Errorf("the pids are %v (%v), want %d", pids, err, old.Pid())
	}
	undo, err := c.Break(t.Context(), fault.Action{Do: fault.Lose}, c.Names(fault.KindHost)[0])
	succeed(t, err)
	<-old.Exited()
	if err := c.Kill(d.Name); !errors.Is(err, status.NotFound) {
		t.Errorf("killing a lost host: %v", err)
	}
	if tail := c.Tail(); !strings.Contains(tail, "host-1 has exited: signal: killed") {
		t.Errorf("the logs end with %s", tail)
	}
	succeed(t, undo())
	awaitSuccessor(t, d, old)
}

func TestAddedDaemonWithoutIsolationHasFaultsOfDisksButNotOfNetworks(t *testing.T) {
	c, d := addedCluster(t)
	_, err := c.Break(t.Context(), fault.Action{Do: fault.Hang}, d.Name)
	succeed(t, err)
	file, _, _ := strings.Cut(strings.TrimPrefix(d.LastLines(3), "@"), "\n")
	if rules, err := os.ReadFile(file); err != nil || string(rules) != "host-1: any hangs" {
		t.Errorf("the host's rules are %q (%v)", rules, err)
	}
	if _, err := c.Break(t.Context(), fault.Action{Do: fault.Cut}, d.Name); !errors.Is(err, status.Unsupported) {
		t.Errorf("a cut: %v", err)
	}
}

func TestHostThatDiskFaultsWouldMissIsRefused(t *testing.T) {
	c, _ := addedCluster(t)
	file := filepath.Join(t.TempDir(), "host.toml")
	succeed(t, os.WriteFile(file, []byte(`name = "db1"`), 0o600))
	for _, name := range []string{"host-2", "db1"} {
		if err := c.Add(&Daemon{Name: name, Kind: fault.KindHost, Config: file}).Start(); !errors.Is(err, status.Invalid) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestAddedDaemonHasNewBootIDAfterPowerCut(t *testing.T) {
	testenv.Root(t)
	testenv.Programs(t, "unshare")
	c, d := addedCluster(t)
	old, before := d.Process(), d.LastLines(2)
	_, err := c.Break(t.Context(), fault.Action{Do: fault.Unplug}, d.Name)
	succeed(t, err)
	if awaitSuccessor(t, d, old); d.LastLines(2) == before {
		t.Errorf("the boot ID is still that of %q", before)
	}
}

// Close kills every process that ignores SIGTERM.
func TestCloseKillsHungProcesses(t *testing.T) {
	c, err := New(Config{Bin: "/bin/sh"})
	succeed(t, err)
	for i := range 3 {
		c.Add(&Daemon{Name: fmt.Sprint("host-", i+1), Wrapper: []string{"sh", "-c", "trap '' TERM; echo ready; exec sleep 1000"}, StopTimeout: time.Millisecond})
	}
	succeed(t, c.Daemons("").Start(t.Context())) // they ignore SIGTERM from now on
	if err := c.Close(); !errors.Is(err, status.Timeout) {
		t.Errorf("got %v", err)
	}
}
