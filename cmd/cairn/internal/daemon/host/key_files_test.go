package host

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chunk/vault"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/meta/client"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/pb"
)

func mustDo(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// hostsWithKeyFiles starts two hosts, each with its own copy of the key "default", and creates
// encrypted volumes.
func hostsWithKeyFiles(t *testing.T, volumes ...string) (*client.Client, []*Host) {
	t.Helper()
	dir, key := t.TempDir(), vault.NewKey()
	admin, hosts := startHosts(t, 2, func(c *config.Host) {
		c.Wraps = []vault.Key{{Name: vault.Default, File: filepath.Join(dir, c.Name)}}
		mustDo(t, os.WriteFile(c.Wraps[0].File, key, 0o600))
	})
	eventually(t, "the cluster records its key", func() bool {
		rep, err := admin.Query(t.Context(), &pb.QueryRequest{Q: &pb.QueryRequest_Hosts{Hosts: true}})
		return err == nil && len(rep.KeyFingerprints) == 1
	})
	for _, name := range volumes {
		_, err := admin.Do(t.Context(), &pb.Command{Op: &pb.Command_CreateVolume{CreateVolume: &pb.CreateVolume{Name: name, SizeBytes: 64 << 20, Replicas: 2, WrappedBy: vault.Default}}})
		mustDo(t, err)
	}
	return admin, hosts
}

func wantHolder(t *testing.T, admin *client.Client, volume, host string) {
	t.Helper()
	if v, err := admin.Volume(t.Context(), volume); err != nil || v.HolderHost != host {
		t.Errorf("volume %s is attached on %q, want %q: %v", volume, v.GetHolderHost(), host, err)
	}
}

// A host that starts without its key file reports its volumes, lets one be detached, and serves
// the other when the file is back.
func TestAKeyFileThatAppearsAfterTheStart(t *testing.T) {
	admin, hosts := hostsWithKeyFiles(t, "kept", "detached")
	for _, name := range []string{"kept", "detached"} {
		dev := serve(t, admin, name, "host-1")
		_, err := dev.WriteAt([]byte("data"), 0)
		mustDo(t, err, dev.Close())
	}
	cfg := hosts[0].cfg
	file := cfg.Wraps[0].File
	mustDo(t, hosts[0].Close(), os.Rename(file, file+".away"))
	h, err := Start(t.Context(), cfg, hosts[0].log)
	mustDo(t, err)
	defer func() { mustDo(t, h.Close()) }()
	eventually(t, "the host reports the key and both volumes", func() bool {
		rep, err := client.OnHost(t.Context(), admin, "host-1", pb.HostControlClient.HostStatus, &pb.HostStatusRequest{})
		waiting := slices.DeleteFunc(rep.GetRetries(), func(r *pb.Retry) bool { return r.Kind != "volume" || !strings.Contains(r.Why, "does not have key") })
		return err == nil && len(rep.Keys) == 1 && len(waiting) == 2
	})
	mustDo(t, client.TellHost(t.Context(), admin, "host-1", pb.HostControlClient.DetachVolume, &pb.DetachVolumeRequest{Volume: "detached"}))
	mustDo(t, os.Rename(file+".away", file))
	eventually(t, "the retries end", func() bool { return len(h.failedWork()) == 0 && len(h.keyFiles.troubles()) == 0 })
	dev, err := nbdclient.Dial(t.Context(), h.uri("kept"), nil)
	mustDo(t, err)
	got := make([]byte, 4)
	_, err = dev.ReadAt(got, 0)
	if mustDo(t, err, dev.Close()); string(got) != "data" {
		t.Errorf("the volume reads %q", got)
	}
	wantHolder(t, admin, "detached", "")
}

// A key file that is replaced under a running host wraps nothing, and an attach that fails for
// it leaves the volume detached.
func TestAStrayKeyWrapsNothing(t *testing.T) {
	admin, hosts := hostsWithKeyFiles(t, "new", "used")
	mustDo(t, serve(t, admin, "used", "host-1").Close())
	mustDo(t, client.TellHost(t.Context(), admin, "host-1", pb.HostControlClient.DetachVolume, &pb.DetachVolumeRequest{Volume: "used", Force: true}))
	mustDo(t, os.WriteFile(hosts[1].cfg.Wraps[0].File, vault.NewKey(), 0o600))
	if _, err := hosts[1].vault.Wrap(t.Context(), vault.Default, make([]byte, vault.KeyBytes)); err == nil {
		t.Error("the stray key wraps")
	}
	for name, why := range map[string]string{"new": "not the cluster's", "used": "not the one that wrapped"} {
		_, err := client.OnHost(t.Context(), admin, "host-2", pb.HostControlClient.AttachVolume, &pb.AttachVolumeRequest{Volume: name})
		if err == nil || !strings.Contains(err.Error(), why) {
			t.Errorf("attach of %s: %v", name, err)
		}
		wantHolder(t, admin, name, "")
		mustDo(t, serve(t, admin, name, "host-1").Close())
	}
}
