package volume_test

import (
	"bytes"
	"fmt"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/volumeops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// Snapshots of one volume and of a group are taken under writes while hosts are killed. Each is
// crash-consistent and never changes. Deleting them in any order frees their space.
func TestLongSnapshotsUnderLoadAndKills(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	n := testkit.Up(t, testkit.Dir(t), "--processes")
	var uris []string
	for _, v := range []string{"v", "w"} {
		n.OK("volume", "create", v, "--size", "64M")
		uris = append(uris, n.OK("volume", "attach", v, "--host", "host-1"))
	}
	testkit.Tool(t, "qemu-io", "-f", "raw", uris[0], "-c", "write -P 1 0 8M")
	k := testkit.StartSequenceWriter(t, uris...)
	shown := map[string][]byte{}
	for i := range 4 {
		g := fmt.Sprint("g", i)
		if out := n.OK("volume", "snapshot", "v", "w", "--name", g); out != "v@"+g+"\nw@"+g {
			t.Fatalf("snapshot: %q", out)
		}
		a, b := n.Image("v@"+g), n.Image("w@"+g)
		testkit.CheckConsistent(t, g, a, b)
		shown["v@"+g], shown["w@"+g] = a, b
		n.OK("volume", "snapshot", "create", "v", "--name", fmt.Sprint("s", i))
		shown[fmt.Sprint("v@s", i)] = n.Image(fmt.Sprint("v@s", i))
		testkit.CheckConsistent(t, "s", shown[fmt.Sprint("v@s", i)])
		if i < 3 { // kill a host other than the gateway; `cairn up` restarts it
			if err := syscall.Kill(n.Pid(fmt.Sprint("host-", 2+i%2)), syscall.SIGKILL); err != nil {
				t.Fatal(err)
			}
		}
	}
	n.Fails("volume v: snapshot g1 already exists", "volume", "snapshot", "v", "--name", "g1")
	n.InSync("v")
	for _, s := range []string{"v@g1", "v@s3", "v@g0", "v@s1", "w@g2"} {
		n.OK("volume", "snapshot", "rm", s, "--wait")
		delete(shown, s)
	}
	for s, want := range shown {
		if !bytes.Equal(n.Image(s), want) {
			t.Fatalf("%s has changed", s)
		}
	}
	k.End()
	n.OK("volume", "snapshot", "rm", "v@g2", "v@g3", "v@s0", "v@s2", "--wait")
	testkit.Until(t, "the space is back", func() bool {
		v := testkit.Decode[health.Volume](t, n.OK("volume", "show", "v", "-o", "json"))
		for _, m := range v.Members {
			if m.LiveBytes != 8<<20+testkit.TickBlocks*4096 {
				return false
			}
		}
		return len(v.Snapshots) == 0 && v.Merging == 0
	})
}

// A host, the metadata leader or the command is killed during a group snapshot of volumes on two
// hosts. Either both volumes get a consistent snapshot or neither does, and writes continue.
func TestLongSnapshotGroupIsAtomicUnderKills(t *testing.T) {
	testenv.Long(t)
	// Not parallel: it times its kills in milliseconds and bounds how long writes are held.
	n := testkit.Up(t, testkit.Dir(t), "--processes")
	var uris []string
	for i, v := range []string{"v", "w"} {
		n.OK("volume", "create", v, "--size", "64M")
		uris = append(uris, n.OK("volume", "attach", v, "--host", fmt.Sprint("host-", i+1)))
	}
	k := testkit.StartSequenceWriter(t, uris...)
	k.AwaitProgress()
	has := func(volume, name string) bool {
		v := testkit.Decode[health.Volume](t, n.OK("volume", "show", volume, "-o", "json"))
		return slices.Contains(v.Snapshots, name)
	}
	taken := 0
	const rounds, kinds = 24, 4
	for i := range rounds {
		name := fmt.Sprint("g", i)
		victim := []string{"host-1", "host-2", "leader", "command"}[i%kinds]
		pid := 0
		switch victim {
		case "leader":
			pid = n.Pid(n.Leader())
		case "command":
		default:
			pid = n.Pid(victim)
		}
		cmd := n.StartCommand("volume", "snapshot", "v", "w", "--name", name)
		if victim == "command" {
			pid = cmd.Process.Pid
		}
		time.Sleep(time.Duration(4+5*(i/kinds)) * time.Millisecond) // chooses the moment of the kill
		if err := syscall.Kill(pid, syscall.SIGKILL); err != nil {
			t.Fatal(err)
		}
		failed := cmd.Wait()
		k.AwaitProgress()
		v, w := has("v", name), has("w", name)
		switch {
		case v != w:
			t.Fatalf("%s, %s killed: v has it: %v, w: %v", name, victim, v, w)
		case failed == nil && !v:
			t.Fatalf("%s, %s killed: the command ended well and there is no snapshot", name, victim)
		case v:
			taken++
			testkit.CheckConsistent(t, name, n.Image("v@"+name), n.Image("w@"+name))
		}
		n.InSync("v")
		n.InSync("w")
	}
	t.Logf("%d of %d snapshots were taken", taken, rounds)
	took := testkit.Decode[volumeops.Taken](t, n.OK("volume", "snapshot", "v", "w", "--name", "last", "-o", "json"))
	if took.HeldMs > float64(volumeops.GroupHold.Milliseconds()) {
		t.Fatalf("writes were held for longer than they may: %+v", took)
	}
	testkit.CheckConsistent(t, "last", n.Image("v@last"), n.Image("w@last"))
	k.End()
}
