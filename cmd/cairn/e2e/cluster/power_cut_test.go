package cluster_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/chunk/mount"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	"github.com/cairnstore/cairn/nbd/client"
)

// cutPower kills three machines and removes their staging areas, which their stores take for a power loss.
func cutPower(c *testkit.Cluster) {
	var stages []string
	for n := 1; n <= 3; n++ {
		found, err := filepath.Glob(fmt.Sprintf("%s/cairn-stage-%s*", mount.StageDir, c.StoresOfHost(fmt.Sprint("host-", n))[0].ID))
		if c.Must(err); len(found) == 0 {
			c.T.Skip("the stores have no staging area on this machine")
		}
		stages = append(stages, found...)
	}
	for _, name := range []string{"meta-1", "meta-2", "meta-3", "host-1", "host-2", "host-3"} { // nothing can be excluded meanwhile
		c.Stop(name, syscall.SIGKILL)
	}
	for _, path := range stages {
		c.Must(os.Remove(path))
	}
}

func TestVolumesServeAfterPowerCutWithOneMachineOff(t *testing.T) {
	t.Parallel()
	c := testkit.NewMachines(t)
	c.StartAll("meta", 3)
	c.StartAll("host", 3)
	for _, v := range []string{"idle", "detached"} {
		c.OK("volume", "create", v, "--size", "64M", "--replicas", "3")
		c.WriteTo(v, 7)
		c.InSync(v)
	}
	c.OK("volume", "detach", "detached", "--force")
	cutPower(c)
	c.StartAll("meta", 2)
	c.StartAll("host", 2)
	for _, v := range []string{"detached", "idle"} {
		uri := c.OK("volume", "attach", v, "--host", "host-1")
		testkit.Tool(t, "qemu-io", "-f", "raw", "-c", "read -P 7 0 64k", "-c", "write -P 8 0 4k", "-c", "flush", uri)
	}
}

// The host's process is killed and loses its staging area, and a client outlives it.
func TestRepeatedAttachHidesNoLoss(t *testing.T) {
	t.Parallel()
	c := testkit.NewMachines(t)
	c.StartAll("meta", 3)
	c.StartAll("host", 3)
	c.OK("volume", "create", "v", "--size", "64M")
	c.WriteTo("v", 7)
	c.InSync("v")
	uri := c.OK("volume", "attach", "v", "--host", "host-1")
	cutPower(c)
	c.StartAll("meta", 3)
	c.StartAll("host", 3)
	var first *client.Client
	testkit.Until(t, "the client has reconnected", func() bool {
		var err error
		first, err = client.Dial(t.Context(), uri, nil)
		return err == nil
	})
	c.OK("volume", "attach", "v", "--host", "host-1")
	second, err := client.Dial(t.Context(), uri, nil)
	if c.Must(err); second.Flush() == nil {
		t.Error("a flush on the client's second connection succeeds")
	}
	c.Must(errors.Join(first.Close(), second.Close()))
}

// An attach that times out says what it waits for, and does not blame the host that was asked.
func TestLongAttachNamesMissingReplica(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	c := testkit.NewMachines(t)
	c.StartAll("meta", 3)
	c.StartAll("host", 1)
	c.OK("volume", "create", "v", "--size", "64M", "--replicas", "1")
	c.WriteTo("v", 7)
	c.OK("volume", "detach", "v", "--force")
	c.Stop("host-1", syscall.SIGKILL)
	c.Configure("host.toml", 2)
	c.Start("host-2")
	c.Fails("waiting for a replica", "volume", "attach", "v", "--host", "host-2", "--takeover")
}

// host-1 has written alone when it is lost.
func TestHostLost(t *testing.T) {
	t.Parallel()
	c := testkit.NewMachines(t)
	c.StartAll("meta", 3)
	c.StartAll("host", 3)
	c.OK("host", "drain", "host-3")
	for _, v := range []string{"outdated", "whole", "deleted"} {
		c.OK("volume", "create", v, "--size", "64M", "--replicas", "2")
		c.WriteTo(v, 7)
		c.InSync(v)
	}
	c.OK("volume", "detach", "whole", "--force")
	c.OK("volume", "detach", "deleted", "--force")
	c.OK("volume", "rm", "deleted")
	c.Refuses("is up", "host", "lost", "host-1")
	c.Stop("host-2", syscall.SIGTERM)
	c.OK("volume", "create", "alone", "--size", "64M", "--replicas", "1")
	c.WriteTo("outdated", 8)
	c.WriteTo("alone", 8)
	c.Stop("host-1", syscall.SIGKILL)
	c.Start("host-2")
	c.OK("host", "resume", "host-3")
	for range 2 { // nothing can keep host-1 from writing to the only replica
		c.Fails("may still accept writes", "volume", "detach", "alone", "--force")
	}
	c.OK("volume", "rm", "alone", "--now")

	var preview clusterops.HostLoss
	testkit.Until(t, "the preview has a loss", func() bool {
		if r := c.Cairn("host", "lost", "host-1", "--dry-run", "-o", "json"); r.Status == 0 {
			preview = testkit.Decode[clusterops.HostLoss](t, r.Out)
		}
		return preview.Token != ""
	})
	if v := preview.Volumes; len(v) != 3 || v[0].Action != "recover" || !v[0].Detach || v[1].Action != "rebuild" || v[2].Action != "rebuild" {
		t.Fatalf("the preview: %+v", v)
	}
	c.AwaitStatus(2, "cairn host lost host-1")
	c.Fails("--accept "+preview.Token, "host", "lost", "host-1")
	c.Fails("differs", "host", "lost", "host-1", "--accept", "0123")
	if v := testkit.Decode[health.Volume](t, c.OK("volume", "show", "outdated", "-o", "json")); v.Holder != "host-1" || v.Health != "unavailable" {
		t.Fatalf("without consent, the volume is %s and attached on %q", v.Health, v.Holder)
	}
	for range 2 {
		c.OK("host", "lost", "host-1", "--accept", preview.Token)
	}
	for _, v := range []string{"outdated", "whole"} {
		testkit.Tool(t, "qemu-io", "-f", "raw", "-c", "read -P 7 0 64k", c.OK("volume", "attach", v, "--host", "host-2"))
	}
	c.OK("volume", "purge", "deleted")
	testkit.Until(t, "the host can be removed", func() bool { return c.Cairn("host", "rm", "host-1").Status == 0 })
}
