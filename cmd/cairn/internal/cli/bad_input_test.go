package cli

import (
	"errors"
	"math/rand/v2"
	"net"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/local"
)

// Each invalid command gets a one-line error and the right exit status.
func TestCommandsRefuseBadInput(t *testing.T) {
	t.Parallel()
	d := dir(t)
	n := startUp(t, d, "--store-size", "1G")
	n.ok("volume", "create", "v", "--size", "64M")
	n.ok("volume", "attach", "v", "--host", "host-1")
	for _, c := range []struct {
		args   string
		status int
		say    string
	}{
		{"volume create x --size 10X", 2, "is not a valid size"},
		{"volume create x --size 1G --replicas many", 2, "not a valid number"},
		{"volume show", 2, "takes NAME"},
		{"vm ls v", 2, "takes no argument"},
		{"volume ls -o yaml", 2, "table or json"},
		{"status --meta localhost", 2, "not host:port"},
		{"volume snapshot rm v@nope", 1, "snapshot ls v"},
		{"volume create x --size 0", 2, "invalid volume size of 0 bytes"},
		{"volume create x --size 1000", 2, "multiple of 4096"},
		{"volume create x", 2, "size"},
		{"volume create Bad_Name --size 1G", 2, "is not a valid volume name"},
		{"volume create v --size 64M", 1, "already exists"},
		{"volume create x --size 5G", 1, "can never be filled"},
		{"volume create x --size 64M --replicas 4", 1, "4 replicas need 4 failure domains"},
		{"volume create x --size 64M --replicas 9", 2, "1 to 5"},
		{"volume create x --size 64M --domain shelf", 2, "not a failure domain"},
		{"volume show nope", 1, "no volume"},
		{"volume attach nope", 1, "no volume"},
		{"volume attach v --host nowhere", 1, "no host"},
		{"volume attach v --host host-2", 1, "held by host host-1"},
		{"volume rm v", 1, "detach it first"},
		{"volume undo-shrink v", 1, "no shrink"},
		{"volume resize v --size 0", 2, "size"},
		{"volume import y /nonexistent", 1, "cannot read the image"},
		{"volume fly v", 2, "no command"},
		{"vm migrate m --cancel --to host-2", 2, "cannot be used with --to"},
		{"vm start nope", 1, "no VM"},
		{"vm create m --volume nope", 1, "no volume"},
		{"up", 1, "already up"},
		{"up --hosts 0", 2, "1 to 64"},
		{"status -o yaml", 2, "table or json"},
		{"config check /nonexistent", 1, "configuration file /nonexistent does not exist"},
	} {
		r := n.cairn(strings.Fields(c.args)...)
		if r.status != c.status || !strings.Contains(r.err, c.say) || strings.Count(r.err, "\n") > 0 {
			t.Errorf("cairn %s: status %d, %q; want status %d and one line with %q", c.args, r.status, r.err, c.status, c.say)
		}
	}
	if out := n.ok("volume", "ls", "-o", "json"); strings.Count(out, `"name"`) != 1 {
		t.Errorf("bad input made volumes: %s", out)
	}
}

// A client that sends garbage loses its own connection and affects no other client.
func TestDaemonsSurviveGarbageInput(t *testing.T) {
	t.Parallel()
	d := dir(t)
	n := startUp(t, d, "--hosts", "1")
	n.ok("volume", "create", "v", "--size", "64M")
	uri := n.ok("volume", "attach", "v")
	l, err := local.Open(d)
	if err != nil {
		t.Fatal(err)
	}
	addrs := [][2]string{{"unix", filepath.Join(d, "host-1", "nbd.sock")}, {"tcp", l.Hosts[0].Data}, {"tcp", l.Hosts[0].Control}, {"tcp", l.Meta[0].API}, {"tcp", l.Meta[0].Raft}}
	for i, a := range addrs {
		c, err := net.Dial(a[0], a[1])
		if err != nil {
			t.Fatal(err)
		}
		junk := make([]byte, 1<<20)
		rng := rand.NewChaCha8([32]byte{byte(i)})
		if _, err := rng.Read(junk); err != nil {
			t.Fatal(err)
		}
		if _, err := c.Write(junk); err != nil && !errors.Is(err, syscall.EPIPE) && !errors.Is(err, syscall.ECONNRESET) {
			t.Fatal(err)
		}
		if err := c.Close(); err != nil {
			t.Fatal(err)
		}
	}
	tool(t, "qemu-io", "-f", "raw", uri, "-c", "write -P 1 0 64k", "-c", "read -P 1 0 64k")
	if out := n.ok("status"); !strings.HasPrefix(out, "no failures; 1 volume degraded\n- volumes with 1 replica instead of 3: v") {
		t.Errorf("after garbage:\n%s", out)
	}
}
