package cluster_test

import (
	"bytes"
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/chaos/rig/sick"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	"github.com/cairnstore/cairn/meta/access"
	metaclient "github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func benchCluster(c *testkit.Cluster) clusterops.BenchReport {
	c.T.Helper()
	r := testkit.Decode[clusterops.BenchReport](c.T, c.OK("bench", "cluster", "--each", "20ms", "-o", "json"))
	c.T.Logf("%+v", r)
	return r
}

func openMeta(c *testkit.Cluster) *metaclient.Client {
	meta := metaclient.New(metaclient.Config{Addrs: strings.Split(c.MetaAddrs(), ","), Who: "test"})
	c.T.Cleanup(func() { c.Must(meta.Close()) })
	return meta
}

func TestBenchClusterNamesASlowDisk(t *testing.T) {
	t.Parallel()
	m := testkit.NewMachines(t)
	m.StartAll("meta", 3)
	rules := &sick.Rules{File: filepath.Join(t.TempDir(), "rules")}
	var slow string
	for n := 1; n <= 2; n++ {
		slow = m.ConfigureHost(n, machines.Hardware{Disks: []machines.DiskSpec{{SizeBytes: 1 << 30}, {SizeBytes: 1 << 30}}}).Disks[1].Path
	}
	_, err := rules.Add("host-2/"+filepath.Base(slow), "sync slow 250ms")
	m.Must(err)
	m.Start("host-1")
	m.Start("host-2", rules.Env())

	r := benchCluster(m)
	if len(r.Disks) != 4 || len(r.Links) != 2 || len(r.Volumes) != 2 || r.Paced || m.Volumes() != "[]" {
		t.Fatalf("the report is incomplete or paced, or volumes are left: %s", m.Volumes())
	}
	d := r.Disks[slices.IndexFunc(r.Disks, func(d clusterops.BenchDisk) bool { return d.Path == slow })]
	if !d.Outlier || r.Limits[0].By != "disk" || !strings.Contains(r.Limits[0].Text, d.Store[:8]) || !strings.Contains(fmt.Sprint(r.Findings), d.Store[:8]+" of host-2 is slow") {
		t.Errorf("the report does not blame %+v", d)
	}
}

func TestBenchClusterNamesASlowLink(t *testing.T) {
	t.Parallel()
	m := testkit.NewMachines(t)
	m.StartAll("meta", 3)
	m.StartAll("host", 3)
	meta := openMeta(m)
	h, err := meta.Host(t.Context(), "host-3")
	m.Must(err)
	delay, err := fault.NewDelay(h.Host.DataAddr, 100*time.Millisecond)
	m.Must(err)
	defer func() { m.Must(delay.Close()) }()
	h.Host.DataAddr = delay.Addr()
	_, err = meta.Do(t.Context(), &pb.Command{Op: &pb.Command_RegisterHost{RegisterHost: &pb.RegisterHost{Host: h.Host}}})
	m.Must(err)

	r := benchCluster(m)
	if len(r.Links) != 6 || slices.ContainsFunc(r.Links, func(l clusterops.BenchLink) bool { return l.From == "host-3" && !l.Outlier }) ||
		r.Limits[0].By != "network" || !strings.Contains(r.Limits[0].Text, "from host-3") || !strings.Contains(fmt.Sprint(r.Findings), "the network is slow") {
		t.Error("the report does not blame the links from host-3")
	}
}

func TestBenchClusterLeavesUsersAloneAndCleansUp(t *testing.T) {
	t.Parallel()
	m := testkit.NewMachines(t)
	m.StartAll("meta", 3)
	m.StartAll("host", 2)
	m.OK("volume", "create", "v", "--size", "16M")
	m.WriteTo("v", 7)
	before, meta := m.Image("v"), openMeta(m)
	if !benchCluster(m).Paced {
		t.Error("the run beside an attached volume was not paced")
	}
	begun := func() bool { return strings.Contains(m.Volumes(), "cairn-bench-") }
	clean := func() bool {
		return m.Volumes() == "[v]" && !strings.Contains(m.OK("volume", "ls", "--deleted"), "cairn-bench-")
	}

	cmd := m.StartCommand("bench", "cluster", "--each", "1m")
	testkit.Until(t, "the run writes to a volume", func() bool { return regexp.MustCompile(`cairn-bench-.* host-1 `).MatchString(m.OK("volume", "ls")) })
	tasks, err := meta.Query(t.Context(), &pb.QueryRequest{Q: &pb.QueryRequest_Tasks{Tasks: &pb.TaskQuery{Active: true}}})
	m.Must(err)
	task, overwrite := &pb.TaskAttempt{Id: tasks.Tasks[0].Id, Attempt: tasks.Tasks[0].Attempt}, &pb.MeasureVolumeRequest{Volume: "v"}
	_, byUser := metaclient.OnHost(t.Context(), meta, "host-1", pb.HostControlClient.MeasureVolume, overwrite)
	_, byTask := metaclient.OnHost(access.AsTask(t.Context(), task), meta, "host-1", pb.HostControlClient.MeasureVolume, overwrite)
	if !errors.Is(byUser, status.Permission) || !errors.Is(byTask, status.Permission) {
		t.Errorf("measuring a user's volume: %v; for the task: %v", byUser, byTask)
	}
	m.Must(cmd.Process.Signal(syscall.SIGINT))
	if err := cmd.Wait(); err == nil || !clean() {
		t.Errorf("after Ctrl-C: %v, volumes %s", err, m.Volumes())
	}

	cmd = m.StartCommand("bench", "cluster", "--each", "200ms")
	testkit.Until(t, "the run has a volume", begun)
	m.KillCommand(cmd)
	testkit.Until(t, "the volumes of the killed command are removed", clean)
	if !bytes.Equal(m.Image("v"), before) {
		t.Error("the user's volume has changed")
	}
	m.OK("volume", "detach", "v")
	if benchCluster(m).Paced {
		t.Error("the volume of the interrupted run counts as a guest's")
	}
}
