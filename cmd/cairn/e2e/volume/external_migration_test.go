package volume_test

import (
	"path/filepath"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
)

// This test covers the commands that external VM managers use for migration. `volume detach --host`
// releases only that host's attachment and never affects another host.
func TestDetachFromOneHostDuringMigration(t *testing.T) {
	t.Parallel()
	n := testkit.Up(t, testkit.Dir(t), "--processes")
	here := testkit.Decode[hereView](t, n.OK("host", "here", "--config", filepath.Join(n.Dir, "host-2", "config.toml"), "-o", "json"))
	if here.Name != "host-2" || here.NBD != filepath.Join(n.Dir, "host-2", "nbd.sock") || len(here.Meta) != 3 || here.Cluster == "" {
		t.Errorf("host-2 is %+v", here)
	}
	n.OK("volume", "create", "v", "w", "--size", "64M")
	on := func(want string) {
		t.Helper()
		vs := testkit.Decode[[]health.Volume](t, n.OK("volume", "ls", "v", "nothing", "-o", "json"))
		if len(vs) != 1 || vs[0].Holder != want {
			t.Fatalf("v is %+v, want it on %q", vs, want)
		}
	}
	client, err := nbdclient.Dial(t.Context(), n.OK("volume", "attach", "v", "--host", "host-1", "--armed"), nil)
	if err != nil {
		t.Fatal(err)
	}
	n.Refuses("is open on host host-1", "volume", "detach", "v", "--host", "host-1")
	n.OK("volume", "attach", "v", "--host", "host-2", "--armed")
	n.OK("volume", "detach", "v", "--host", "host-2") // the migration is cancelled
	n.OK("volume", "detach", "v", "--host", "host-2")
	on("host-1")
	if _, err := client.WriteAt(make([]byte, 4096), 0); err != nil {
		t.Errorf("its client on host-1: %v", err)
	}
	if err := client.Close(); err != nil {
		t.Fatal(err)
	}
	n.OK("volume", "detach", "v", "--host", "host-1")
	on("")
}

func TestSecondDetachAfterAHandoverToTheArmedHost(t *testing.T) {
	t.Parallel()
	n := testkit.Shared(t)
	n.OK("volume", "create", "v", "--size", "64M")
	n.OK("volume", "attach", "v", "--host", "host-1")
	n.OK("volume", "attach", "v", "--host", "host-2", "--armed")
	n.Refuses("has moved to host host-2", "volume", "detach", "v")
	n.OK("volume", "detach", "v")
	if vs := testkit.Decode[[]health.Volume](t, n.OK("volume", "ls", "v", "-o", "json")); vs[0].Holder != "" {
		t.Errorf("v is still attached on %s", vs[0].Holder)
	}
}
