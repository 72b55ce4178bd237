package cli

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cairnstore/cairn/chaos/check"
	"github.com/cairnstore/cairn/chaos/testenv"
	"github.com/cairnstore/cairn/cmd/cairn/internal/health"
	"github.com/cairnstore/cairn/meta/state"
)

const firstRelease, secondRelease = "28b529c", "978e5665"

// releasedProgram returns the binary of a release: cairn-COMMIT in the directory that
// CAIRN_RELEASES names, or else built from the git history.
func releasedProgram(t *testing.T, commit string) string {
	t.Helper()
	if dir := os.Getenv("CAIRN_RELEASES"); dir != "" {
		testenv.Programs(t, filepath.Join(dir, "cairn-"+commit))
		return filepath.Join(dir, "cairn-"+commit)
	}
	testenv.Programs(t, "bash", "git", "tar", "go")
	if exec.Command("git", "cat-file", "-e", commit+"^{commit}").Run() != nil {
		testenv.Missing(t, "release %s, in the git history or in CAIRN_RELEASES", commit)
	}
	dir := t.TempDir()
	cmd := exec.CommandContext(t.Context(), "bash", "-euo", "pipefail", "-c",
		`git -C "$(git rev-parse --show-toplevel)" archive "$0" | tar -x -C "$1"; cd "$1"; go build -buildvcs=false -o cairn ./cmd/cairn`, commit, dir)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("cannot build release %s: %v\n%s", commit, err, out)
	}
	return filepath.Join(dir, "cairn")
}

// upgrade is a cluster whose daemons switch binaries one at a time.
type upgrade struct {
	*machines
	size         int // machines of a release's cluster: 1 or 3
	old, current string
	options      map[string][]string // flags of `volume create` for each kind of volume
	contents     map[string][2]int   // byte values at the beginning of both chunks, by volume or snapshot
	loads        map[string]*runningLoad
}

type runningLoad struct {
	*check.Load
	cancel context.CancelFunc
	done   chan error
}

func newUpgrade(t *testing.T, old string) *upgrade {
	u := &upgrade{machines: newMachines(t), old: old, current: bin(t),
		options: map[string][]string{"plain": nil}, contents: map[string][2]int{}, loads: map[string]*runningLoad{}}
	u.use(old)
	return u
}

// startRelease starts a cluster of a release, with data at rest and verified I/O.
func startRelease(t *testing.T, commit string, size int) *upgrade {
	u := newUpgrade(t, releasedProgram(t, commit))
	u.size = size
	if commit != firstRelease {
		u.options["secret"] = []string{"--encrypt"}
	}
	u.configure(commit)
	for _, kind := range []string{"meta", "host"} {
		for n := 1; n <= u.size; n++ {
			u.start(fmt.Sprintf("%s-%d", kind, n))
		}
	}
	u.writeVolumes("old")
	for kind, options := range u.options {
		name := kind + "-busy"
		u.ok(append([]string{"volume", "create", name, "--size", "128M", "--replicas", fmt.Sprint(u.size)}, options...)...)
		uri := u.ok("volume", "attach", name, "--host", map[string]string{"plain": "host-1", "secret": fmt.Sprint("host-", min(2, size))}[kind])
		ctx, cancel := context.WithCancel(t.Context())
		l := &runningLoad{cancel: cancel, done: make(chan error, 1)}
		l.Load = check.NewLoad(check.Config{Dial: check.PatientNBD(uri, commandWait), Seed: 1, Base: 63 << 20, Blocks: 512, Conns: 1, Depth: 4, Rate: 200, Log: t.Logf})
		go func() { l.done <- l.Run(ctx) }()
		u.loads[name] = l
	}
	u.settle()
	return u
}

// use selects the binary for subsequent commands and daemons.
func (u *upgrade) use(program string) { u.t.Setenv("CAIRN_BIN", program) }

// configure writes the configuration files with the release's own commands.
func (u *upgrade) configure(commit string) {
	made := filepath.Join(u.dir, "new")
	if err := os.MkdirAll(u.dir, 0o700); err != nil {
		u.t.Fatal(err)
	}
	if commit != firstRelease {
		tool(u.t, u.old, "config", "new", "--machines", strings.Join([]string{"127.0.0.1", "127.0.0.2", "127.0.0.3"}[:u.size], ","), "--to", made)
	}
	for n := 1; n <= u.size; n++ {
		ip := fmt.Sprintf("127.0.0.%d", n)
		for _, kind := range []string{"meta", "host"} {
			name, text := fmt.Sprintf("%s-%d", kind, n), ""
			if commit == firstRelease {
				head, tables, _ := strings.Cut(tool(u.t, u.old, "config", "sample", kind+".toml"), "\n[")
				head = strings.NewReplacer(`= "10.0.0.1:`, `= "`+ip+":", `"`+kind+`-1"`, `"`+name+`"`).Replace(head)
				text = strings.ReplaceAll(head+"\n["+tables+"\n", "10.0.0.", "127.0.0.")
			} else {
				text = tool(u.t, "cat", filepath.Join(made, ip, kind+".toml")) + "\n"
			}
			text = strings.NewReplacer("/var/lib/cairn/"+kind, filepath.Join(u.dir, name), "/etc/cairn", filepath.Join(made, ip)).Replace(text)
			text = regexp.MustCompile(`(?m)^size = .*$`).ReplaceAllString(text, `size = "1G"`)
			for from, to := range u.port {
				text = strings.ReplaceAll(text, from, to)
			}
			if err := os.WriteFile(filepath.Join(u.dir, name+".toml"), []byte(text), 0o600); err != nil {
				u.t.Fatal(err)
			}
		}
	}
}

func (u *upgrade) write(name string, chunk, value int) {
	u.t.Helper()
	tool(u.t, "qemu-io", "-f", "raw", u.ok("volume", "attach", name), "-c", fmt.Sprintf("write -P %d %dM 64k", value, 64*chunk), "-c", "flush")
	c := u.contents[name]
	c[chunk] = value
	u.contents[name] = c
}

// writeVolumes creates a volume of each kind, with a snapshot, a merged snapshot and a clone.
func (u *upgrade) writeVolumes(suffix string) {
	u.t.Helper()
	for kind, options := range u.options {
		name, clone, value := kind+"-"+suffix, kind+"-"+suffix+"-clone", len(u.contents)*4+1
		u.ok(append([]string{"volume", "create", name, "--size", "128M", "--replicas", fmt.Sprint(u.size)}, options...)...)
		u.write(name, 0, value)
		u.ok("volume", "snapshot", name, "--name", "merged")
		u.write(name, 1, value+1)
		u.ok("volume", "snapshot", name, "--name", "kept")
		u.ok("volume", "clone", name+"@kept", clone)
		u.contents[name+"@kept"], u.contents[clone] = u.contents[name], u.contents[name]
		u.write(name, 0, value+2)
		u.write(clone, 1, value+3)
		u.ok("volume", "snapshot", "rm", name+"@merged")
		u.ok("volume", "detach", clone, "--force")
	}
}

// verify reads everything at rest through each host, and so from each replica.
func (u *upgrade) verify(hosts ...string) {
	u.t.Helper()
	for name, c := range u.contents {
		for _, host := range hosts {
			u.ok("volume", "detach", name, "--force")
			uri := u.ok("volume", "attach", name, "--host", host)
			tool(u.t, "qemu-io", "-r", "-f", "raw", uri, "-c", fmt.Sprintf("read -P %d 0 64k", c[0]), "-c", fmt.Sprintf("read -P %d 64M 64k", c[1]), "-c", "read -P 0 1M 64k")
		}
	}
}

// settle waits until the loads have made progress, all replicas are in sync and the metadata
// nodes have one state. It returns the state version.
func (u *upgrade) settle() (version uint32) {
	u.t.Helper()
	for name, l := range u.loads {
		count := func() (sum int) {
			for _, k := range l.Stats().Kinds {
				sum += k.Count
			}
			return sum
		}
		want := count() + 100
		until(u.t, "I/O on "+name+" continues", func() bool {
			select {
			case err := <-l.done:
				u.t.Fatalf("the load on %s has ended: %v", name, err)
			default:
			}
			return count() >= want
		})
	}
	until(u.t, "all replicas are in sync", func() bool {
		return !slices.ContainsFunc(decodeJSON[[]health.Volume](u.t, u.ok("volume", "ls", "-o", "json")), func(v health.Volume) bool {
			return slices.ContainsFunc(v.Members, func(m health.Member) bool { return !m.InSync })
		})
	})
	until(u.t, "the metadata nodes have one state", func() bool {
		r := u.cairn("meta", "ls", "-o", "json")
		if r.status != 0 {
			return false
		}
		nodes := decodeJSON[[]struct {
			StateHash         string
			StateVersionInUse uint32
		}](u.t, r.out)
		version = nodes[0].StateVersionInUse
		return len(nodes) == u.size && nodes[0].StateHash != "" && len(slices.Compact(nodes)) == 1
	})
	return version
}

// restart restarts the named daemons in turn with the given binary.
func (u *upgrade) restart(program string, names ...string) {
	u.t.Helper()
	u.use(program)
	for _, name := range names {
		u.t.Logf("%s restarts with %s", name, program)
		u.stop(name, syscall.SIGTERM)
		u.start(name)
		u.settle()
	}
}

// finish ends the loads and checks all data on all replicas.
func (u *upgrade) finish() {
	u.t.Helper()
	hosts := []string{"host-1", "host-2", "host-3"}[:u.size]
	for name, l := range u.loads {
		l.cancel()
		if err := <-l.done; err != nil {
			u.t.Fatalf("the load on %s: %v", name, err)
		}
		for _, host := range hosts {
			u.ok("volume", "detach", name, "--force")
			l.SetDial(check.NBD(u.ok("volume", "attach", name, "--host", host), nil))
			if _, err := l.ReadAll(u.t.Context()); err != nil {
				u.t.Fatalf("%s on %s: %v", name, host, err)
			}
		}
		if err := check.Linearizable(u.t.Context(), l.History()); err != nil {
			u.t.Fatalf("%s: %v", name, err)
		}
	}
	clear(u.loads)
	u.verify(hosts...)
	until(u.t, "status reports no failure", func() bool {
		r := u.cairn("status")
		if r.status != exitOK {
			u.t.Log(r.out, r.err)
		}
		return r.status == exitOK
	})
}

// Daemons are upgraded by hand, and one host only after the upgrade was finished.
func TestLongUpgrade(t *testing.T) {
	testenv.Long(t)
	for _, commit := range []string{firstRelease, secondRelease} {
		t.Run(commit, func(t *testing.T) {
			u := startRelease(t, commit, 3)
			u.restart(u.current, "meta-1", "host-1", "meta-2", "host-2")
			u.writeVolumes("mixed")
			u.fails("meta-3 still runs an earlier release", "upgrade", "finish", "--force")
			u.restart(u.current, "meta-3")
			u.fails("host-3 runs an earlier release", "upgrade", "finish")
			u.ok("upgrade", "finish", "--force")
			until(t, "the state version rises", func() bool { return u.settle() == state.Format })
			u.writeVolumes("old-host")
			u.verify("host-3")
			u.changes(1, "--exec", installCurrent)
			u.writeVolumes("new")
			u.use(u.old) // scripts on other machines still have the old command line
			u.verify("host-1")
			u.restart(u.current, "host-1", "meta-1") // from the migrated files
			u.finish()
		})
	}
}

func TestLongUpgradeCommandFromFirstRelease(t *testing.T) {
	testenv.Long(t)
	u := startRelease(t, firstRelease, 3)
	u.changes(3, "--exec", installCurrent)
	u.ok("secure") // a feature of the second release
	u.ok("upgrade", "finish")
	u.finish()
}

// The whole cluster is upgraded, used, and rolled back. The release must read all that was written.
func TestLongDowngrade(t *testing.T) {
	testenv.Long(t)
	for _, size := range []int{1, 3} {
		t.Run(fmt.Sprint(size, " machines"), func(t *testing.T) {
			u := startRelease(t, secondRelease, size)
			version, repo, metadata := u.settle(), filepath.Join(u.dir, "repo"), filepath.Join(u.dir, "metadata")
			u.changes(size, "--exec", installCurrent, "--undo", installOld)
			u.logPauses()
			u.writeVolumes("new")
			u.ok("volume", "rekey", "secret-old")
			u.ok("volume", "flatten", "plain-old-clone")
			u.write("secret-old", 1, 200)
			u.write("plain-old", 1, 201)
			u.ok("backup", "create", "plain-new", repo)
			u.ok("meta", "backup", metadata)
			u.verify("host-1")
			if now := u.settle(); now != version {
				t.Fatalf("the state version has risen from %d to %d", version, now)
			}

			u.logPauses()
			u.changes(size, "rollback", "--exec", installOld)
			u.logPauses()
			u.use(u.old)
			tool(t, u.old, "meta", "restore", metadata, "--check")
			u.ok("volume", "restore", repo, "plain-new", "restored")
			u.contents["restored"] = u.contents["plain-new"]
			u.writeVolumes("back")
			u.settle()
			u.finish()

			u.changes(size, "--exec", installCurrent)
			u.ok("upgrade", "finish")
			until(t, "the state version rises", func() bool { return u.settle() == state.Format })
			u.refuses("no unfinished upgrade", "rollback", "--exec", installOld)
			u.finish()
		})
	}
}

func (u *upgrade) logPauses() {
	for name, l := range u.loads {
		var longest int64
		for _, k := range l.Stats().Kinds {
			longest = max(longest, k.LongestNs)
		}
		u.t.Logf("the longest request to %s so far took %v", name, time.Duration(longest))
	}
}
