package host

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cairnstore/cairn/chunk/vault"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/pb"
)

// A volume's key service hangs when a host first opens the volume. The attach fails with the
// reason, other volumes are served meanwhile, and the volume is served once the service recovers.
func TestAttachWhileKeyServiceHangs(t *testing.T) {
	does := filepath.Join(t.TempDir(), "does")
	say := func(script string) {
		if err := os.WriteFile(does, []byte(script+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	say("exec sleep 1000")
	ask := []string{"sh", "-c", `. "$0"; exec tr '\000-\377' '\200-\377\000-\177'`, does}
	admin, _ := startHosts(t, 2, func(c *config.Host) { c.Wraps = []vault.Key{{Name: "kms", Wrap: ask, Unwrap: ask}} })
	for name, key := range map[string]string{"sealed": "kms", "open": ""} {
		op := &pb.CreateVolume{Name: name, SizeBytes: 64 << 20, Replicas: 2, WrappedBy: key}
		if _, err := admin.Do(t.Context(), &pb.Command{Op: &pb.Command_CreateVolume{CreateVolume: op}}); err != nil {
			t.Fatal(err)
		}
	}
	refused := make(chan error, 1)
	go func() {
		_, err := client.OnHost(t.Context(), admin, "host-1", pb.HostControlClient.AttachVolume, &pb.AttachVolumeRequest{Volume: "sealed"})
		refused <- err
	}()
	dev := serve(t, admin, "open", "host-1")
	if _, err := dev.WriteAt(make([]byte, 4096), 0); err != nil {
		t.Error(err)
	}
	if err := dev.Close(); err != nil {
		t.Error(err)
	}
	const why = "cannot unlock volume sealed: key kms: sh did not respond"
	if err := <-refused; err == nil || !strings.Contains(err.Error(), why) {
		t.Errorf("asked for it, a host says %v", err)
	}
	status := func() (state string, troubles int) {
		rep, err := client.OnHost(t.Context(), admin, "host-1", pb.HostControlClient.HostStatus, &pb.HostStatusRequest{})
		if err != nil {
			t.Fatal(err)
		}
		for _, a := range rep.Attachments {
			if a.Volume == "sealed" {
				state = a.State
			}
		}
		return state, len(rep.Keys)
	}
	eventually(t, "the host's state says so", func() bool {
		state, troubles := status()
		return strings.Contains(state, why) && troubles == 1
	})
	say("")
	eventually(t, "it serves by itself", func() bool {
		state, _ := status()
		return state == "serving"
	})
}
