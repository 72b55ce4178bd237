package cluster_test

import (
	"errors"
	"math/rand/v2"
	"net"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/local"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// A client that sends garbage loses its own connection and affects no other client.
func TestDaemonsSurviveGarbageInput(t *testing.T) {
	t.Parallel()
	d := testkit.Dir(t)
	n := testkit.Up(t, d, "--hosts", "1")
	n.OK("volume", "create", "v", "--size", "64M")
	uri := n.OK("volume", "attach", "v")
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
	testkit.Tool(t, "qemu-io", "-f", "raw", uri, "-c", "write -P 1 0 64k", "-c", "read -P 1 0 64k")
	testkit.Until(t, "status shows no failure after the garbage", func() bool {
		return strings.HasPrefix(n.OK("status"), "no failures; 1 volume degraded\n- volumes with 1 replica instead of 3: v")
	})
}
