package host

import (
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/nbd"
)

func TestOutdatedCopyOfBindingsIsNotRead(t *testing.T) {
	bindings, loaded := json.RawMessage(`["a"]`), json.RawMessage{}
	c := &bindingsCopy{path: filepath.Join(t.TempDir(), "copy"), of: &bindings}
	c.save()
	if err := c.load(&loaded, time.Now().Add(time.Hour)); err != nil || len(loaded) > 0 {
		t.Errorf("after a release without bindings, it reads %s, %v", loaded, err)
	}
	if err := c.load(&loaded, time.Time{}); err != nil || string(loaded) != `["a"]` {
		t.Errorf("it reads %s, %v", loaded, err)
	}
	if err := os.Mkdir(c.path+".new", 0o700); err != nil {
		t.Fatal(err)
	}
	bindings = json.RawMessage(`["a","b"]`)
	c.save()
	if err := c.load(&loaded, time.Time{}); c.current() || err != nil {
		t.Errorf("while the system disk may lack its bindings: %v", err)
	}
	if err := errors.Join(c.yield(), c.load(&loaded, time.Time{})); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("once the system disk is current, it reads %s, %v", loaded, err)
	}
}

func TestRemoteClientsNeedTheSystemDisk(t *testing.T) {
	testenv.Programs(t, "qemu-img")
	s := newSite(t)
	cfg := s.config("host-1", 1, s.path("store"))
	cfg.NBDTCP = &config.NBDOverTCP{Listen: s.net + "2:10809", Clients: []config.NBDClient{{Name: config.AnyNBDClient, Volumes: []string{"*"}}}}
	record := filepath.Join(cfg.Dir, "survivors.json")
	remote := func() error { // cairn's own client would keep its binding itself
		return exec.CommandContext(t.Context(), "qemu-img", "info", "-f", "raw", "nbd://"+cfg.NBDTCP.Listen+"/v").Run()
	}
	h := s.host(cfg)
	s.write("host-1")
	s.must(remote())

	eventually(t, "the record cannot be replaced", func() bool { return os.Mkdir(record+".new", 0o700) == nil })
	eventually(t, "a new remote client is refused", func() bool { return remote() != nil })
	s.must(exec.CommandContext(t.Context(), "qemu-img", "info", "-f", "raw", nbd.UnixURI("v", cfg.NBD)).Run())
	h.stateVersion.Store(anyClientVersion - 1)
	if err := h.bindings.AwaitSaved(true); err != nil && h.mayRollBack() {
		t.Errorf("during the upgrade: %v", err)
	}

	s.must(errors.Join(h.Close(), os.Remove(record+".new"), os.Remove(record)))
	h = s.host(cfg)
	s.use(s.reconnect(cfg))
	if err := remote(); err == nil {
		t.Error("a remote client is admitted although the record has vanished")
	}
	h.bindings.Forget("v")
	s.must(remote())
}
