package upgrade_test

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/check"
	"github.com/cairnstore/cairn/chaos/rig/testenv"
	"github.com/cairnstore/cairn/chaos/rig/traffic"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	"github.com/cairnstore/cairn/meta/state"
)

// upgrade is a cluster whose daemons switch binaries one at a time.
type upgrade struct {
	*testkit.Cluster
	size         int // machines of a release's cluster: 1 or 3
	old, current string
	options      map[string][]string // flags of `volume create` for each kind of volume
	contents     map[string][2]int   // byte values at the beginning of both chunks, by volume or snapshot
	loads        map[string]traffic.Verified
}

func newUpgrade(t *testing.T, old string) *upgrade {
	u := &upgrade{Cluster: testkit.NewMachines(t), old: old, current: testkit.Binary(t),
		options: map[string][]string{"plain": nil}, contents: map[string][2]int{}, loads: map[string]traffic.Verified{}}
	u.use(old)
	return u
}

// startRelease starts a cluster of the latest release, with data at rest and verified I/O.
func startRelease(t *testing.T, size int) *upgrade {
	u := newUpgrade(t, testkit.ReleasedProgram(t))
	u.size = size
	u.options["secret"] = []string{"--encrypt"}
	u.configure()
	for _, kind := range []string{"meta", "host"} {
		for n := 1; n <= u.size; n++ {
			u.Start(fmt.Sprintf("%s-%d", kind, n))
		}
	}
	u.writeVolumes("old")
	for kind, options := range u.options {
		name := kind + "-busy"
		u.OK(append([]string{"volume", "create", name, "--size", "128M", "--replicas", fmt.Sprint(u.size)}, options...)...)
		uri := u.OK("volume", "attach", name, "--host", map[string]string{"plain": "host-1", "secret": fmt.Sprint("host-", min(2, size))}[kind])
		l := check.NewLoad(check.Config{Dial: check.PatientNBD(uri, testkit.Timeout), Seed: 1, Base: 63 << 20, Blocks: 512, Conns: 1, Depth: 4, Rate: 200, Log: t.Logf})
		u.loads[name] = traffic.StartVerified(t.Context(), l)
	}
	u.settle()
	return u
}

// use selects the binary for subsequent commands and daemons.
func (u *upgrade) use(program string) { u.Program = program }

// configure writes the configuration files with the release's own commands.
func (u *upgrade) configure() {
	made := filepath.Join(u.Dir, "new")
	if err := os.MkdirAll(u.Dir, 0o700); err != nil {
		u.T.Fatal(err)
	}
	testkit.Tool(u.T, u.old, "config", "new", "--machines", strings.Join([]string{"127.0.0.1", "127.0.0.2", "127.0.0.3"}[:u.size], ","), "--to", made)
	for n := 1; n <= u.size; n++ {
		ip := fmt.Sprintf("127.0.0.%d", n)
		for _, kind := range []string{"meta", "host"} {
			name := fmt.Sprintf("%s-%d", kind, n)
			text := testkit.Tool(u.T, "cat", filepath.Join(made, ip, kind+".toml")) + "\n"
			text = strings.NewReplacer("/var/lib/cairn/"+kind, filepath.Join(u.Dir, name), "/etc/cairn", filepath.Join(made, ip)).Replace(text)
			text = regexp.MustCompile(`(?m)^size = .*$`).ReplaceAllString(text, `size = "1G"`)
			for from, to := range u.Ports {
				text = strings.ReplaceAll(text, from, to)
			}
			if err := os.WriteFile(filepath.Join(u.Dir, name+".toml"), []byte(text), 0o600); err != nil {
				u.T.Fatal(err)
			}
		}
	}
}

func (u *upgrade) write(name string, chunk, value int) {
	u.T.Helper()
	testkit.Tool(u.T, "qemu-io", "-f", "raw", u.OK("volume", "attach", name), "-c", fmt.Sprintf("write -P %d %dM 64k", value, 64*chunk), "-c", "flush")
	c := u.contents[name]
	c[chunk] = value
	u.contents[name] = c
}

// writeVolumes creates a volume of each kind, with a snapshot, a merged snapshot and a clone.
func (u *upgrade) writeVolumes(suffix string) {
	u.T.Helper()
	for kind, options := range u.options {
		name, clone, value := kind+"-"+suffix, kind+"-"+suffix+"-clone", len(u.contents)*4+1
		u.OK(append([]string{"volume", "create", name, "--size", "128M", "--replicas", fmt.Sprint(u.size)}, options...)...)
		u.write(name, 0, value)
		u.OK("volume", "snapshot", name, "--name", "merged")
		u.write(name, 1, value+1)
		u.OK("volume", "snapshot", name, "--name", "kept")
		u.OK("volume", "clone", name+"@kept", clone)
		u.contents[name+"@kept"], u.contents[clone] = u.contents[name], u.contents[name]
		u.write(name, 0, value+2)
		u.write(clone, 1, value+3)
		u.OK("volume", "snapshot", "rm", name+"@merged")
		u.OK("volume", "detach", clone, "--force")
	}
}

// verify reads everything at rest through each host, and so from each replica.
func (u *upgrade) verify(hosts ...string) {
	u.T.Helper()
	for name, c := range u.contents {
		for _, host := range hosts {
			u.OK("volume", "detach", name, "--force")
			uri := u.OK("volume", "attach", name, "--host", host)
			testkit.Tool(u.T, "qemu-io", "-r", "-f", "raw", uri, "-c", fmt.Sprintf("read -P %d 0 64k", c[0]), "-c", fmt.Sprintf("read -P %d 64M 64k", c[1]), "-c", "read -P 0 1M 64k")
		}
	}
}

// settle waits until the loads have made progress, all replicas are in sync and the metadata
// nodes have one state. It returns the state version.
func (u *upgrade) settle() (version uint32) {
	u.T.Helper()
	for name, l := range u.loads {
		want := traffic.Completed(l.Load) + 100
		testkit.Until(u.T, "I/O on "+name+" continues", func() bool {
			if err := l.Alive(); err != nil {
				u.T.Fatalf("%s: %v", name, err)
			}
			return traffic.Completed(l.Load) >= want
		})
	}
	testkit.Until(u.T, "all replicas are in sync", func() bool {
		return !slices.ContainsFunc(testkit.Decode[[]health.Volume](u.T, u.OK("volume", "ls", "-o", "json")), func(v health.Volume) bool {
			return slices.ContainsFunc(v.Members, func(m health.Member) bool { return !m.InSync })
		})
	})
	testkit.Until(u.T, "the metadata nodes have one state", func() bool {
		r := u.Cairn("meta", "ls", "-o", "json")
		if r.Status != 0 {
			return false
		}
		nodes := testkit.Decode[[]struct {
			StateHash         string
			StateVersionInUse uint32
		}](u.T, r.Out)
		version = nodes[0].StateVersionInUse
		return len(nodes) == u.size && nodes[0].StateHash != "" && len(slices.Compact(nodes)) == 1
	})
	return version
}

// restart restarts the named daemons in turn with the given binary.
func (u *upgrade) restart(program string, names ...string) {
	u.T.Helper()
	u.use(program)
	for _, name := range names {
		u.T.Logf("%s restarts with %s", name, program)
		u.Stop(name, syscall.SIGTERM)
		u.Start(name)
		u.settle()
	}
}

// finish ends the loads and checks all data on all replicas.
func (u *upgrade) finish() {
	u.T.Helper()
	hosts := []string{"host-1", "host-2", "host-3"}[:u.size]
	for name, l := range u.loads {
		if err := l.Stop(); err != nil {
			u.T.Fatalf("the load on %s: %v", name, err)
		}
		for _, host := range hosts {
			u.OK("volume", "detach", name, "--force")
			l.SetDial(check.NBD(u.OK("volume", "attach", name, "--host", host), nil))
			if _, err := l.ReadAll(u.T.Context()); err != nil {
				u.T.Fatalf("%s on %s: %v", name, host, err)
			}
		}
		if err := check.Linearizable(u.T.Context(), l.History()); err != nil {
			u.T.Fatalf("%s: %v", name, err)
		}
	}
	clear(u.loads)
	u.verify(hosts...)
	testkit.Until(u.T, "status reports no failure", func() bool {
		r := u.Cairn("status")
		if r.Status != testkit.ExitOK {
			u.T.Log(r.Out, r.Err)
		}
		return r.Status == testkit.ExitOK
	})
}

// Daemons are upgraded by hand, and one host only after the upgrade was finished.
func TestLongUpgrade(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	u := startRelease(t, 3)
	u.restart(u.current, "meta-1", "host-1", "meta-2", "host-2")
	u.writeVolumes("mixed")
	u.Fails("metadata node meta-3 ", "upgrade", "finish", "--force")
	u.restart(u.current, "meta-3")
	u.Fails("host-3 runs ", "upgrade", "finish")
	u.OK("upgrade", "finish", "--force")
	testkit.Until(t, "the state version rises", func() bool { return u.settle() == state.Format })
	u.writeVolumes("old-host")
	u.verify("host-3")
	u.changes(1, "--exec", testkit.InstallCurrent)
	u.writeVolumes("new")
	u.use(u.old) // scripts on other machines still have the old command line
	u.verify("host-1")
	u.OK("volume", "create", "claim", "--size", "4M") // as the old CSI driver does
	u.OK("snapshot", "create", "claim", "--name", "s")
	u.OK("volume", "clone", "claim@s", "claim-clone")
	u.Fails("upgrade this command line", "backup", "create", "secret-old", filepath.Join(u.Dir, "repo"))
	u.restart(u.current, "host-1", "meta-1") // from the migrated files
	u.finish()
}

// The whole cluster is upgraded, used, and rolled back. The release must read all that was written.
func TestLongDowngrade(t *testing.T) {
	testenv.Long(t)
	for _, size := range []int{1, 3} {
		t.Run(fmt.Sprintf("%d machines", size), func(t *testing.T) { upgradeAndRollBack(t, size) })
	}
}

func upgradeAndRollBack(t *testing.T, size int) {
	t.Parallel()
	u := startRelease(t, size)
	version, repo, metadata := u.settle(), filepath.Join(u.Dir, "repo"), filepath.Join(u.Dir, "metadata")
	u.changes(size, "--exec", testkit.InstallCurrent, "--undo", testkit.InstallOld)
	u.logPauses()
	u.writeVolumes("new")
	u.OK("volume", "rekey", "secret-old")
	u.OK("volume", "flatten", "plain-old-clone")
	u.write("secret-old", 1, 200)
	u.write("plain-old", 1, 201)
	u.OK("backup", "create", "plain-new", repo)
	u.OK("meta", "backup", metadata)
	u.verify("host-1")
	if now := u.settle(); now != version {
		t.Fatalf("the state version has risen from %d to %d", version, now)
	}

	u.logPauses()
	u.changes(size, "rollback", "--exec", testkit.InstallOld)
	u.logPauses()
	u.use(u.old)
	testkit.Tool(t, u.old, "meta", "restore", metadata, "--check")
	u.OK("volume", "restore", repo, "plain-new", "restored")
	u.contents["restored"] = u.contents["plain-new"]
	u.writeVolumes("back")
	u.settle()
	u.finish()

	u.changes(size, "--exec", testkit.InstallCurrent)
	u.OK("upgrade", "finish")
	testkit.Until(t, "the state version rises", func() bool { return u.settle() == state.Format })
	u.refuses("no unfinished upgrade", "rollback", "--exec", testkit.InstallOld)
	u.finish()
}

func (u *upgrade) logPauses() {
	for name, l := range u.loads {
		var longest int64
		for _, k := range l.Stats().Kinds {
			longest = max(longest, k.LongestNs)
		}
		u.T.Logf("the longest request to %s so far took %v", name, time.Duration(longest))
	}
}
