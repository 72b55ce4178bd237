package state

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// reportKeys registers host-1, host-2 and so on with these fingerprints of key "default".
// With "-" a host has no key.
func (c *cluster) reportKeys(fingerprints string) {
	for i, f := range strings.Fields(fingerprints) {
		cmd := hasKeys(fmt.Sprint("host-", i+1))
		if h := cmd.GetRegisterHost().Host; f != "-" {
			h.Wraps["default"], h.Cpus, h.MemoryBytes = f, 4, 8<<30
		}
		c.ok(cmd)
	}
}

// wantKey checks the record of key "default", and which hosts are marked as having another key.
func wantKey(t *testing.T, c *cluster, fingerprint string, wrong ...string) {
	t.Helper()
	var marked []string
	for _, h := range Hosts(c.kv) {
		if len(h.WrongKeys) > 0 {
			marked = append(marked, h.Name)
		}
	}
	if got, known := RecordedFingerprints(c.kv)["default"]; !known || got != fingerprint || !slices.Equal(marked, wrong) {
		t.Errorf("the record is %q (%v) and hosts %v have a wrong key; want %q and %v", got, known, marked, fingerprint, wrong)
	}
}

func adopt(host string) *pb.Command {
	return &pb.Command{Op: &pb.Command_AdoptKey{AdoptKey: &pb.AdoptKey{Name: "default", Host: host}}}
}

func TestFingerprintMismatchBlocksNewVolume(t *testing.T) {
	c := newCluster(t)
	c.raise(Format)
	c.reportKeys("aa bb bb")
	wantKey(t, c, "aa", "host-2", "host-3")
	c.ok(encrypted("v", "", "default"))
	c.refused(status.Permission, "key default of host host-2 is not the cluster's", attach("v", "host-2", false))
	c.ok(putVM(&pb.VM{Name: "web", Cpus: 1, MemoryBytes: 1 << 30, Desired: "stopped", Volume: "v"}, true))
	wantKind(t, c.to("web", "host-2"), status.Conflict, "not the cluster's")
	v := c.ok(attach("v", "host-1", false)).Volume
	c.ok(allocate(v, v.Epoch, uint32(ids.HeaderChunk)))
	c.refused(status.Permission, "not the cluster's", attach("v", "host-2", true))
	c.ok(&pb.Command{Op: &pb.Command_Detach{Detach: &pb.Detach{VolumeId: v.Id, Epoch: v.Epoch}}})
	c.ok(attach("v", "host-2", false)) // its header may be older than the record
}

func TestFingerprintFollowsOnlyUnusedKey(t *testing.T) {
	c := newCluster(t)
	c.raise(Format)
	c.reportKeys("aa aa aa")
	c.reportKeys("bb bb bb")
	wantKey(t, c, "bb")
	c.ok(encrypted("v", "", "default"))
	c.reportKeys("cc cc cc")
	wantKey(t, c, "bb", "host-1", "host-2", "host-3")
	c.refused(status.Conflict, "not the cluster's", encrypted("w", "", "default"))
	c.refused(status.NotFound, "no host", adopt("host-9"))
	c.ok(adopt("host-2"))
	wantKey(t, c, "cc")
}

func TestFingerprintMigrationNeedsMajority(t *testing.T) {
	upgraded := func(fingerprints string) *cluster {
		c := newCluster(t)
		c.raise(6)
		c.reportKeys(fingerprints)
		c.ok(encrypted("v", "", "default"))
		if len(RecordedFingerprints(c.kv)) > 0 || CheckFormat(c.kv, adopt("host-1")) == nil {
			t.Error("fingerprints are recorded before their state version")
		}
		c.raise(7)
		return c
	}
	wantKey(t, upgraded("aa aa aa"), "aa")
	wantKey(t, upgraded("bb aa aa"), "aa", "host-1")
	c := upgraded("bb aa -")
	wantKey(t, c, "")
	c.refused(status.Permission, "cairn key adopt default", attach("v", "host-1", false))
	c.reportKeys("bb - -")
	wantKey(t, c, "")
	c.reportKeys("aa aa -")
	wantKey(t, c, "aa")
}
