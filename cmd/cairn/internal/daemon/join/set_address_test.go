package join

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/chunk/vault"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/clusterops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/daemon/config"
	"github.com/cairnstore/cairn/internal/linux"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
)

func TestSetAddressOfStoppedMachine(t *testing.T) {
	m := install(t, "127.79.3.1")
	for _, bad := range []string{"", "0.0.0.0", "127.79.3.2:7100", "127.79.3.256", "127.79.3.2/8", `a"b`} {
		m.refuses("not the address of a machine", func() error { return m.SetAddress(t.Context(), bad, nil) })
	}
	m.refuses("broadcast address", func() error { return m.SetAddress(t.Context(), "127.255.255.255", nil) })
	m.refuses("cannot resolve", func() error { return m.SetAddress(t.Context(), strings.Repeat("x", 64), nil) }) // too long for a DNS query
	m.refuses("--nodes", func() error { return m.SetAddress(t.Context(), "127.79.3.2", []string{"no-port"}) })
	before := string(m.read("host.toml")) + string(m.read("meta.toml"))
	must(t, os.Chmod(m.configFile("host.toml"), 0o640), m.SetAddress(t.Context(), "127.79.3.2", nil))
	want := strings.NewReplacer("127.79.3.1:7113", "127.79.3.1:7113", "127.79.3.1:", "127.79.3.2:").Replace(before) // the guard is commented out
	st, err := os.Stat(m.configFile("host.toml"))
	if got := string(m.read("host.toml")) + string(m.read("meta.toml")); err != nil || got != want || st.Mode() != 0o640 {
		t.Errorf("%v, %v:\n%s", err, st, got)
	}
}

// The other hosts of a cluster with one metadata node follow it, and still find it once its old
// address is gone.
func TestSetAddressOfOnlyNode(t *testing.T) {
	t.Parallel()
	one, two := boot(t, "127.79.4.1"), boot(t, "127.79.4.2")
	one.ctl("enable", "cairn-meta", "cairn-host")
	must(t, two.Join(t.Context(), config.NewHost{Token: one.hostToken(clusterops.CreateHostToken{}), Name: "host-2", Address: "127.79.4.2", Size: "256M"}))
	earlier := one.root().Meta
	one.interrupted(func() error { return one.SetAddress(t.Context(), "127.79.4.11", nil) }, "try-restart cairn-meta")
	for range 2 { // the second call asks both addresses
		if nodes := earlier.Nodes(t.Context()); len(nodes) != 1 || nodes[0].Addr != "127.79.4.11:7100" {
			t.Errorf("a client of the old address sees %v", nodes)
		}
	}
	two.powerOff()
	must(t, one.node().SaveMove(config.NodeMove{}))
	one.ctl("try-restart", "cairn-meta")
	two.ctl("enable", "cairn-host")
}

// An interrupted move is taken back, or sent to a third address.
func TestSetAddressChangesCourse(t *testing.T) {
	t.Parallel()
	m := boot(t, "127.79.8.1")
	m.ctl("enable", "cairn-meta", "cairn-host")
	interrupt := func(address, unit string) {
		t.Helper()
		m.failAt = []string{"try-restart " + unit}
		if err := m.SetAddress(t.Context(), address, nil); !errors.Is(err, errInterrupted) {
			t.Fatal(err)
		}
	}
	interrupt("127.79.8.2", "cairn-meta")
	interrupt("127.79.8.3", "cairn-meta")
	if former := m.node().Move().Former; former != "127.79.8.1:7100" {
		t.Errorf("the node would also answer at %q, which no host knows", former)
	}
	if !m.host().TakeMove("127.79.8.1:7111") {
		t.Error("the host would wait to see whether it is a clone")
	}
	must(t, m.SetAddress(t.Context(), "127.79.8.1", nil))
	m.wantVoters("meta-1@127.79.8.1")
}

// The machine has lost the address at which its only metadata node listens.
func TestSetAddressWithoutAReachableNode(t *testing.T) {
	t.Parallel()
	m := boot(t, "127.79.11.1")
	m.ctl("enable", "cairn-meta", "cairn-host")
	m.ctl("disable", "cairn-meta")
	m.failAt = []string{"try-restart cairn-meta"}
	if err := m.SetAddress(t.Context(), "127.79.11.2", nil); !errors.Is(err, errInterrupted) || m.node().API != "127.79.11.2:7100" {
		t.Errorf("the move stopped before it restarted the node at %s: %v", m.node().API, err)
	}
}

func TestLongSetAddressMovesBackAfterTheNodeHasMoved(t *testing.T) {
	testenv.Long(t)
	m := boot(t, "127.79.9.1")
	m.ctl("enable", "cairn-meta", "cairn-host")
	addresses := []string{"127.79.9.1", "127.79.9.2"}
	m.interrupted(func() error {
		slices.Reverse(addresses)
		return m.SetAddress(t.Context(), addresses[0], nil)
	}, "try-restart cairn-host")
	m.wantVoters("meta-1@127.79.9.1")
}

func TestSetAddressAfterOnlyOneFileWasWritten(t *testing.T) {
	m := install(t, "127.79.10.1")
	host, node := m.read("host.toml"), m.read("meta.toml")
	must(t, m.SetAddress(t.Context(), "127.79.10.2", nil), os.WriteFile(m.configFile("meta.toml"), node, 0o600))
	if must(t, m.SetAddress(t.Context(), "127.79.10.1", nil)); !bytes.Equal(m.read("host.toml"), host) {
		t.Errorf("host.toml was not moved back:\n%s", m.read("host.toml"))
	}
}

// The files have the address from an interrupted run, and the machine has lost it since.
func TestSetAddressChecksTheConfiguredAddress(t *testing.T) {
	m := install(t, "192.0.2.1")
	m.refuses("does not have the address", func() error { return m.SetAddress(t.Context(), "192.0.2.1", nil) })
}

// writeAndVerify keeps a volume busy until stop is called, which returns the volume's first blocks.
func writeAndVerify(t *testing.T, uri string) (stop func() []byte) {
	const block, blocks = 4096, 64
	disk, err := nbdclient.DialPatient(t.Context(), uri, nil, time.Minute)
	must(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	want, got := make([]byte, block*blocks), make([]byte, block*blocks)
	var wg sync.WaitGroup
	wg.Go(func() {
		for n := 0; linux.Sleep(ctx, 10*time.Millisecond) == nil; n++ {
			at, began := n%blocks*block, time.Now()
			copy(want[at:], fmt.Sprint("write ", n))
			_, writeErr := disk.WriteFUA(want[at:at+block], int64(at))
			if _, err := disk.ReadAt(got, 0); err != nil || writeErr != nil || !bytes.Equal(got, want) {
				t.Errorf("write %d failed or was not read back: %v, %v", n, writeErr, err)
				return
			}
			if pause := time.Since(began); pause > 200*time.Millisecond {
				t.Logf("I/O paused for %v", pause)
			}
		}
	})
	stop = sync.OnceValue(func() []byte {
		cancel()
		wg.Wait()
		must(t, disk.Close())
		return want
	})
	t.Cleanup(func() { stop() })
	return stop
}

// One machine grows to three under I/O. Then every address changes: first one machine at a time,
// and then all at once.
func TestLongGrowAndMove(t *testing.T) {
	testenv.Long(t)
	ctx := t.Context()
	all := []*testMachine{boot(t, "127.79.5.100"), boot(t, "127.79.5.2"), boot(t, "127.79.5.3")}
	one, address := all[0], func(n int) string { return fmt.Sprint("127.79.5.", n) }
	each := func(args ...string) {
		for _, m := range all {
			m.ctl(args...)
		}
	}
	one.ctl("enable", "cairn-meta", "cairn-host")
	_, err := volumeops.Volumes(one.root()).Create(ctx, volumeops.CreateVolume{Name: "v", SizeBytes: 64 << 20, WrappedBy: vault.Default})
	must(t, err)
	uri, _, err := volumeops.Volumes(one.root()).AttachOn(ctx, "v", "host-1", false, false)
	must(t, err)
	stop := writeAndVerify(t, uri)
	healthy := func() {
		t.Helper()
		volumes := volumeops.Volumes(one.root())
		if !await(ctx, func(ctx context.Context) bool {
			v, err := volumes.Show(ctx, "v")
			return err == nil && v.Health == "healthy" && v.Replicas == 3
		}) {
			t.Fatal(volumes.Show(ctx, "v"))
		}
	}

	must(t, one.SetAddress(ctx, address(1), nil))
	joinHost := func(n int) error {
		return all[n-1].Join(ctx, config.NewHost{Token: one.hostToken(clusterops.CreateHostToken{}), Name: fmt.Sprint("host-", n), Address: address(n), Size: "1G"})
	}
	joinMeta := func(n int) error {
		return all[n-1].JoinMeta(ctx, config.NewNode{Token: one.metaToken(""), Name: fmt.Sprint("meta-", n), Address: address(n)}, "")
	}
	must(t, joinHost(2), joinMeta(2), joinMeta(3), joinHost(3))
	healthy()
	for i, m := range all {
		t.Log("moving machine", i+1, "while host-1 knows", one.host().LearnedMeta())
		m.interrupted(func() error { return m.SetAddress(ctx, address(11+i), nil) }, "try-restart cairn-meta", "try-restart cairn-host")
		healthy()
	}
	want := stop()

	for _, first := range []int{11, 21} {
		each("disable", "cairn-host")
		each("disable", "cairn-meta")
		for i, m := range all {
			if first == 21 {
				must(t, m.SetAddress(ctx, address(21+i), []string{address(21) + ":7100", address(22) + ":7100", address(23) + ":7100"}))
			}
		}
		each("enable", "cairn-meta")
		each("enable", "cairn-host")
		one.wantVoters("meta-1@"+address(first), "meta-2@"+address(first+1), "meta-3@"+address(first+2))
		healthy()
	}

	one.powerOff()
	uri, _, err = volumeops.Volumes(all[2].root()).AttachOn(ctx, "v", "host-3", true, true)
	must(t, err)
	disk, err := nbdclient.Dial(ctx, uri, nil)
	must(t, err)
	got := make([]byte, len(want))
	_, err = disk.ReadAt(got, 0)
	if must(t, err, disk.Close()); !bytes.Equal(got, want) {
		t.Error("the joined machines do not have the volume's data")
	}
}
