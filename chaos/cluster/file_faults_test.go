package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chaos/fault"
	"github.com/cairnstore/cairn/chaos/rig/machines"
	"github.com/cairnstore/cairn/chaos/rig/sick"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/proto/status"
)

// A faulty is an isolated cluster with an attached volume.
type faulty struct {
	*testing.T
	*Cluster
	uri string
}

// startFaulty reruns a top-level test in private namespaces. It returns nil in the parent process.
func startFaulty(t *testing.T, verbs ...fault.Verb) *faulty {
	t.Helper()
	var cfg Config
	for _, do := range verbs {
		cfg.Faults.Rules = append(cfg.Faults.Rules, fault.Rule{Do: do, Target: fault.KindHost})
	}
	if err := cfg.Check(); err != nil {
		testenv.Missing(t, "what the faults need (%v)", err)
	}
	cfg.Bin = testenv.Binary(t)
	t.Setenv("CAIRN_BIN", cfg.Bin)
	if !testenv.InOwnMounts(t) {
		return nil
	}
	succeed(t, Isolate(t.Context()))
	c, err := Start(t.Context(), cfg)
	succeed(t, err)
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(c.Tail())
		}
		succeed(t, c.Close())
	})
	f := &faulty{t, c, startVolume(t, c)}
	f.write()
	return f
}

func (f *faulty) write() {
	f.Helper()
	succeed(f.T, newLoad(f.T, f.uri, 1, 500).Run(f.Context()))
}

// with injects a fault, calls meanwhile, undoes the fault, and waits until the volume has recovered.
func (f *faulty) with(do fault.Verb, name, how string, meanwhile func()) {
	f.Helper()
	f.Log(do, name, how)
	undo, err := f.Break(f.Context(), fault.Action{Do: do, How: how}, name)
	succeed(f.T, err)
	if meanwhile(); undo != nil {
		succeed(f.T, undo())
	}
	waitInSync(f.T, f.Cluster)
}

// await waits until the output of a command has a text or, if want is false, lacks it.
func (f *faulty) await(want bool, text string, args ...string) {
	f.Helper()
	succeed(f.T, machines.Wait{Every: askEvery}.Until(f.Context(), fmt.Sprintf("%v has %q: %v", args, text, want), func() error {
		out, err := f.Cairn(f.Context(), args...)
		if out == "" || strings.Contains(out, text) != want {
			return errors.Join(errors.New(out), err)
		}
		return nil
	}))
}

func (f *faulty) awaitFinding(want bool, kind string) {
	f.Helper()
	f.await(want, `"`+kind+`"`, "status", "-o", "json")
}

func (f *faulty) awaitLog(name, text string) {
	f.Helper()
	succeed(f.T, machines.Wait{}.UntilTrue(f.Context(), name+" logs "+text, func() bool {
		log, _ := os.ReadFile(filepath.Join(f.Dir(), "log", name+".log")) // it may not exist yet
		return strings.Contains(string(log), text)
	}))
}

func (f *faulty) storesOf(host string) []Store {
	f.Helper()
	stores, err := f.Stores(f.Context(), host)
	succeed(f.T, err)
	return stores
}

func (f *faulty) awaitHost(name string, ok func(Host) bool) {
	f.Helper()
	ctx, cancel := context.WithTimeout(f.Context(), testMaxWait)
	defer cancel()
	succeed(f.T, f.Await(ctx, name+" has changed", func(ctx context.Context) (bool, string, error) {
		hosts, err := f.Hosts(ctx)
		return slices.ContainsFunc(hosts, func(h Host) bool { return h.Name == name && ok(h) }), fmt.Sprint(hosts), err
	}))
}

func TestDamageIsFound(t *testing.T) {
	f := startFaulty(t, fault.Misread, fault.Corrupt, fault.DamageIndex, fault.DamageLog)
	if f == nil {
		return
	}
	scrub := func(host string) error {
		_, err := f.Cairn(t.Context(), "store", "verify", f.storesOf(host)[0].ID)
		return err
	}
	f.with(fault.Corrupt, "host-2", "50%", func() {
		if err := scrub("host-2"); err == nil {
			t.Error("a scrub has found no corrupt block")
		}
	})
	f.with(fault.Misread, "host-3", "100%", func() {
		succeed(t, machines.Wait{}.UntilTrue(t.Context(), "a scrub reads wrong bits", func() bool { return scrub("host-3") != nil }))
	})
	succeed(t, machines.Wait{}.Until(t.Context(), "the misread blocks are intact", func() error { return scrub("host-3") }))

	store := filepath.Join(f.Dir(), "host-3", "store-1")
	succeed(t, errors.Join(f.Restart("host-3"), f.awaitStore(t.Context(), "host-3", store))) // it saves its index
	var overwritten int
	succeed(t, f.frozen(t.Context(), "host-3", func() error { // or it may write its index over the damage
		if _, err := f.Break(t.Context(), fault.Action{Do: fault.DamageIndex}, "host-3"); err != nil {
			return err
		}
		var previous []byte
		_, err := sick.Corrupt(store, func(block []byte) bool { // only reads, because it chooses none
			if bytes.HasPrefix(previous, []byte(indexMagic)) && bytes.Count(block, junk()[:1]) >= len(block)-1 {
				overwritten++
			}
			previous = append(previous[:0], block...)
			return false
		})
		return err
	}))
	if overwritten == 0 {
		t.Error("no index segment is overwritten")
	}
	succeed(t, errors.Join(f.Kill("host-3"), f.awaitStore(t.Context(), "host-3", store), scrub("host-3")))
	waitInSync(t, f.Cluster)
	for _, meta := range []string{"meta-2", "meta-3"} { // the second has to wait for the first
		_, err := f.Break(t.Context(), fault.Action{Do: fault.DamageLog}, meta)
		succeed(t, err)
	}
	f.awaitLog("meta-3", "this metadata node's data is corrupt")
	succeed(t, machines.Wait{}.Until(t.Context(), "the metadata has survived", func() error { return scrub("host-3") }))
}

func TestFaultDoesNotEndAnotherHold(t *testing.T) {
	c := &Cluster{cfg: Config{Dir: t.TempDir()}}
	file, nothing := filepath.Join(c.run(), "host-1.hold"), func(string) error { return nil }
	succeed(t, errors.Join(os.Mkdir(c.run(), 0o700), c.Hold("host-1"), c.whileDown("host-1", nothing, func() error { return nil })))
	if !exists(file) {
		t.Error("the fault has ended the hold")
	}
	succeed(t, c.whileDown("host-1", c.Release, func() error { _, err := os.Stat(file); return err }))
	if exists(file) {
		t.Error("the node stays held")
	}
}

func TestFailedWritebackFailsTheStore(t *testing.T) {
	f := startFaulty(t, fault.FailWriteback)
	if f == nil {
		return
	}
	f.with(fault.FailWriteback, "host-2", "", func() {
		f.write()
		f.await(true, "failed: ", "store", "ls")
	})
	succeed(t, f.WaitStores(t.Context(), defaultNodes))
	if info, err := os.Lstat(f.storesOf("host-2")[0].Path); err != nil || !info.Mode().IsRegular() {
		t.Errorf("the store is not back at its path: %v", err)
	}
}

func TestHostMissesItsDisksAndKeys(t *testing.T) {
	f := startFaulty(t, fault.LateDisk, fault.WrongDisk, fault.DeleteDisk, fault.SwapDisks, fault.LateKey)
	if f == nil {
		return
	}
	for _, a := range []fault.Action{{Do: fault.LateDisk}, {Do: fault.WrongDisk, How: "shrunk"}} {
		f.with(a.Do, "host-2", a.How, func() {
			f.awaitFinding(true, "disk-unused")
			if _, err := f.Break(t.Context(), fault.Action{Do: fault.Corrupt}, "host-2"); !errors.Is(err, status.Unavailable) {
				t.Errorf("a second fault of its files: %v", err)
			}
		})
		f.awaitFinding(false, "disk-unused")
	}
	before := f.storesOf("host-2")
	f.with(fault.SwapDisks, "host-2", "", func() { f.await(true, before[1].Path, "store", "show", before[0].ID, "-o", "json") })
	f.with(fault.DeleteDisk, "host-2", "", func() { f.awaitFinding(true, "store-file-gone") })
	f.await(false, before[0].ID, "store", "ls", "-o", "json")

	_, err := f.Cairn(t.Context(), "volume", "create", "secret", "--size", "64M", "--encrypt")
	succeed(t, err)
	f.with(fault.LateKey, "host-3", "", func() {
		succeed(t, f.awaitStore(t.Context(), "host-3", f.storesOf("host-3")[0].Path))
		if _, err := f.Attach(t.Context(), "secret", "host-3"); err == nil || !strings.Contains(err.Error(), "key") {
			t.Errorf("attaching without the key: %v", err)
		}
		if !exists(filepath.Join(f.Dir(), "keys", "default")) {
			t.Error("the other hosts have lost the key too")
		}
	})
	f.await(true, "nbd", "volume", "attach", "secret", "--host", "host-3")
}

func TestMachineIsRevertedReaddressedAndCloned(t *testing.T) {
	f := startFaulty(t, fault.SystemRollback, fault.Readdress, fault.Clone)
	if f == nil {
		return
	}
	earlier, later, store := filepath.Join(f.Dir(), "host-2", "earlier"), filepath.Join(f.Dir(), "host-2", "later"), f.storesOf("host-2")[0].Path
	before, err := os.Stat(store)
	succeed(t, errors.Join(err, os.WriteFile(earlier, nil, 0o600)))
	f.with(fault.SystemRollback, "host-2", "", func() { succeed(t, os.Rename(earlier, later)) })
	if after, err := os.Stat(store); err != nil || !os.SameFile(before, after) || !exists(earlier) || exists(later) {
		t.Errorf("the directory is not reverted, or the store is: %v", err)
	}
	f.with(fault.Readdress, "host-2", "", func() {
		f.awaitHost("host-2", func(h Host) bool { return h.Up && !strings.HasPrefix(h.DataAddr, "127.0.0.1:") })
		f.write()
	})
	f.with(fault.Clone, "host-2", "", func() {
		f.awaitHost("clone-of-host-2", func(h Host) bool { return h.Up })
		f.awaitFinding(true, "disk-unused")
	})
	f.await(false, "clone-of-host-2", "host", "ls")
}

func TestHostAddedToRunningClusterHasFaultsOfNetworkClockAndSystemDisk(t *testing.T) {
	f := startFaulty(t, fault.Cut, fault.Skew, fault.SystemFull)
	if f == nil {
		return
	}
	const name = "host-4"
	token, err := f.Cairn(t.Context(), "host", "token")
	succeed(t, err)
	first, err := machines.ReadConfig(f.configFile("host-1"))
	succeed(t, err)
	dir, d := filepath.Join(f.Dir(), name), f.Add(&Daemon{Name: name})
	config := machines.Config{"name": name, "dir": dir, "cluster": first["cluster"], "meta": first["meta"], "join_token": strings.TrimSpace(token),
		"nbd": filepath.Join(dir, "nbd.sock"), "data": ":7110", "control": "127.0.4.1:7111",
		"store": []map[string]any{{"path": filepath.Join(f.Dir(), "store-of-4"), "size": "256M", "thin": true}}}
	succeed(t, config.Write(d.Config))
	if err := d.Start(); !errors.Is(err, status.Invalid) {
		t.Fatalf("a host that listens on all addresses: %v", err)
	}
	config["data"] = "127.0.4.1:7110"
	succeed(t, errors.Join(config.Write(d.Config), Daemons{d}.Start(t.Context())))
	supervised := make(chan error)
	go func() { supervised <- f.Supervise(t.Context()) }()
	t.Cleanup(func() { succeed(t, <-supervised) })
	if got := f.Names(fault.KindHost); !slices.Equal(got, []string{"host-1", "host-2", "host-3", name}) {
		t.Errorf("the hosts are %v", got)
	}
	succeed(t, f.awaitStore(t.Context(), name, filepath.Join(f.Dir(), "store-of-4"))) // a command reaches it

	f.with(fault.Cut, name, "", func() { f.awaitHost(name, func(h Host) bool { return !h.Up }) })
	old := d.Process()
	f.with(fault.Skew, name, "1h", func() {
		awaitSuccessor(t, d, old)
		if offsets, err := os.ReadFile(fmt.Sprintf("/proc/%d/timens_offsets", d.Process().Pid())); !strings.Contains(string(offsets), " 3600 ") {
			t.Errorf("its clock has the offsets %q (%v)", offsets, err)
		}
	})
	f.with(fault.SystemFull, name, "", func() {
		file := fmt.Sprintf("/proc/%d/root%s/more", d.Process().Pid(), dir)
		if err := os.WriteFile(file, make([]byte, 1<<20), 0o600); !errors.Is(err, syscall.ENOSPC) {
			t.Errorf("a write to its directory: %v", err)
		}
	})
}

func TestNeedsOfFaultsAreCheckedBeforeTheRun(t *testing.T) {
	t.Setenv("PATH", t.TempDir())
	for line, says := range map[string]string{
		"damage-log host":         "only to metadata nodes",
		"damage-log meta":         "at least 3 metadata nodes",
		"system-rollback meta 1s": "at least 3 metadata nodes",
		"fail-writeback host 1s":  "a failed writeback needs the program",
		"clone host 1s":           "need the program",
	} {
		script, err := fault.Parse("at 1s " + line)
		if err == nil {
			err = Config{Metas: 1, Faults: script}.Check()
		}
		if err == nil || !strings.Contains(err.Error(), says) {
			t.Errorf("%s: %v", line, err)
		}
	}
}
