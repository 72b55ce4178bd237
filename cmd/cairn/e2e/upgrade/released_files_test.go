package upgrade_test

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/release"
	"github.com/cairnstore/cairn/cmd/cairn/internal/admin/vmops"
	"github.com/cairnstore/cairn/cmd/cairn/internal/monitor/health"
	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
	"github.com/cairnstore/cairn/meta/state"
)

// fixtureMeta is the address in the fixture's configuration and Raft log.
const fixtureMeta = "127.0.97.8:7100"

// fixtureCluster is the one-machine cluster of testdata/released/write-fixture.sh.
type fixtureCluster struct {
	*testkit.Cluster
	of release.Release
}

func unpackFixture(t *testing.T, r release.Release) fixtureCluster {
	t.Helper()
	f := fixtureCluster{testkit.NewMachines(t), r}
	t.Setenv("XDG_CONFIG_HOME", t.TempDir()) // commands remember a restore there, and every copy has one ID and address
	if err := os.MkdirAll(f.Dir, 0o700); err != nil {
		t.Fatal(err)
	}
	testkit.Tool(t, "tar", "-xzf", filepath.Join(released, r.Commit+".tar.gz"), "--no-same-owner", "-C", f.Dir)
	for _, name := range []string{"meta-1.toml", "host-1.toml"} {
		b, err := os.ReadFile(f.path(name))
		if err == nil {
			err = os.WriteFile(f.path(name), bytes.ReplaceAll(b, []byte(`"DIR/`), []byte(`"`+f.Dir+"/")), 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	return f
}

func (f fixtureCluster) path(name string) string { return filepath.Join(f.Dir, name) }

func (f fixtureCluster) ok(args ...string) string {
	f.T.Helper()
	return testkit.Tool(f.T, testkit.Binary(f.T), append(args, "--meta", fixtureMeta)...)
}

// holds checks the byte value at the start of each chunk of a volume.
func (f fixtureCluster) holds(name string, values ...int) {
	f.T.Helper()
	args := []string{"-r", "-f", "raw", f.ok("volume", "attach", name)}
	for i, v := range values {
		args = append(args, "-c", fmt.Sprintf("read -P %d %dM 8k", v, 64*i))
	}
	testkit.Tool(f.T, "qemu-io", args...)
}

// volumes returns the volumes that have the snapshot "first" and a clone.
func (f fixtureCluster) volumes() []string {
	if f.of == release.First {
		return []string{"plain"}
	}
	return []string{"plain", "secret"}
}

func (f fixtureCluster) checkContents() {
	f.T.Helper()
	for _, v := range f.volumes() {
		f.holds(v, 3, 2)
		f.holds(v+"@first", 1, 2)
		f.holds(v+"-clone", 1, 4)
	}
}

// indexPages returns the directories in which the host keeps indexes.
func (f fixtureCluster) indexPages() []string {
	dirs, err := filepath.Glob(f.path("*/pages-*"))
	f.Must(err)
	return dirs
}

func (f fixtureCluster) refusesFinish(says string) {
	f.T.Helper()
	if r := testkit.Run(f.T, testkit.Binary(f.T), "upgrade", "finish", "--meta", fixtureMeta); r.Status == testkit.ExitOK || !strings.Contains(r.Err, says) {
		f.T.Fatalf("want a refusal with %q: %+v", says, r)
	}
}

// finish finishes the upgrade, which must have waited for it, and must ask for the defaults that the release lacks.
func (f fixtureCluster) finish() {
	f.T.Helper()
	if nodes := testkit.Decode[[]health.MetaNode](f.T, f.ok("meta", "ls", "-o", "json")); nodes[0].Uses != state.MinFormat {
		f.T.Fatalf("state version %d is in use before the upgrade is finished", nodes[0].Uses)
	}
	lacks := map[release.Release]string{release.First: "authentication,undelete-period", release.Second: "undelete-period"}[f.of]
	turnOn, finish := []string{"store", "compression", "--set", "on", "--meta", fixtureMeta}, []string{"upgrade", "finish", "--meta", fixtureMeta}
	if r := testkit.Run(f.T, testkit.Binary(f.T), turnOn...); r.Status == testkit.ExitOK || !strings.Contains(r.Err, "cairn upgrade finish") {
		f.T.Errorf("compression is not refused before the upgrade is finished: %+v", r)
	}
	if lacks != "" {
		f.refusesFinish("--decline " + lacks)
		finish = append(finish, "--decline", lacks)
	}
	if r := testkit.Run(f.T, testkit.Binary(f.T), finish...); r.Status != testkit.ExitOK || !strings.Contains(r.Err, "`cairn store compression --set on`") {
		f.T.Fatalf("want success, and advice on compression: %+v", r)
	}
	if was, is := f.ok("store", "compression"), f.ok(turnOn[:4]...); !strings.Contains(was, "compression: off") || !strings.Contains(is, "compression: on") {
		f.T.Errorf("%q after the upgrade, and %q after the command", was, is)
	}
}

// checkThirdRelease uses what the fixtures have from the third release on.
func (f fixtureCluster) checkThirdRelease() {
	f.T.Helper()
	f.checkContents()
	for _, n := range []int{1, 61, 64} { // a long list of layers
		f.holds(fmt.Sprint("deep@s", n), n)
	}
	for line, want := range map[string]string{"repo ls": "nas", "protect ls": "paused", "task ls --all": "rekey", "volume retention": "3d", "snapshot ls small": "daily"} {
		if out := f.ok(strings.Fields(line)...); !strings.Contains(out, want) {
			f.T.Errorf("cairn %s does not show %q:\n%s", line, want, out)
		}
	}
	if out := f.ok("snapshot", "ls", "plain", "-o", "json"); !strings.Contains(out, `"keep"`) {
		f.T.Errorf("the hold is lost: %s", out)
	}
	f.ok("vm", "rollback", "web@first")
	f.ok("vm", "undelete", "deleted")
	f.ok("vm", "restore", f.path("vm-repo"), "web", "copy")
	for name, value := range map[string]int{"web": 6, "deleted": 6, "copy": 7} {
		f.holds(testkit.Decode[vmops.VM](f.T, f.ok("vm", "show", name, "-o", "json")).Disks[0], value)
	}
}

// checkLatestRelease uses what only the fixture of 1.2.0 has.
func (f fixtureCluster) checkLatestRelease() {
	f.T.Helper()
	for line, want := range map[string]string{"notify ls": "hooks.example", "place policy": "48 MiB"} {
		if out := f.ok(strings.Fields(line)...); !strings.Contains(out, want) {
			f.T.Errorf("cairn %s does not show %q:\n%s", line, want, out)
		}
	}
	f.holds("in-place", 8)
}

// The fixture has every on-disk format of its release: a store with encrypted blocks, its
// index and records, volume headers, a metadata directory, machine keys, a volume key, a plain
// and an encrypted metadata backup, and an encrypted repository. The first release has no keys.
func TestReleasedFiles(t *testing.T) {
	for _, r := range release.All {
		t.Run(r.Commit, func(t *testing.T) { openReleasedFiles(t, r) })
	}
}

func openReleasedFiles(t *testing.T, r release.Release) {
	const passphrase = "a passphrase"
	t.Run("daemons", func(t *testing.T) {
		f := unpackFixture(t, r)
		for range 2 { // first the files of the release, then as this binary left them
			f.Start("meta-1")
			f.Start("host-1")
			f.checkContents()
			f.Stop("host-1", syscall.SIGTERM)
			f.Stop("meta-1", syscall.SIGTERM)
		}
		f.Start("meta-1")
		if r == release.Second {
			f.refusesFinish("host-1 does not respond")
			f.Start("host-1")
			f.ok("volume", "create", "cairn-upgrade-check", "--size", "1M", "--tag", "upgrading="+strings.Split(fixtureMeta, ":")[0])
			f.refusesFinish("has not verified it")
			r := testkit.Run(t, testkit.Binary(t), "upgrade", "--exec", "false", "--backup-dir", f.Dir, "--meta", fixtureMeta) // only the verification is left
			if r.Status != testkit.ExitOK || !strings.Contains(r.Err, "will ask for the safe default undelete-period") {
				t.Fatalf("%+v", r)
			}
			f.refusesFinish("cairn volume retention --minimum")
		} else {
			f.Start("host-1")
		}
		f.checkContents()
		f.finish()
		if r.StateVersion >= release.Third.StateVersion {
			f.checkThirdRelease()
		}
		if r == release.Latest {
			f.checkLatestRelease()
		}
		testkit.Until(t, "the index has moved to the store", func() bool { return len(f.indexPages()) == 0 })
		f.Stop("host-1", syscall.SIGKILL)
		f.Start("host-1")
		f.checkContents()
		if r != release.First {
			t.Setenv("CAIRN_PASSPHRASE", passphrase)
		}
		f.ok("volume", "restore", f.path("repo"), "small", "restored", "--replicas", "1", "--no-encrypt")
		f.holds("restored", 5)
		if out := f.ok("volume", "show", "plain", "-o", "json"); !strings.Contains(out, "anna") {
			t.Errorf("the tag is lost: %s", out)
		}
	})
	t.Run("metadata backup", func(t *testing.T) {
		f := unpackFixture(t, r)
		testkit.Tool(t, testkit.Binary(t), "meta", "restore", f.path("metadata"), "--check")
		backup := "metadata"
		if r != release.First {
			t.Setenv("CAIRN_PASSPHRASE", passphrase)
			backup += ".encrypted"
		}
		if err := os.RemoveAll(f.path("meta")); err != nil {
			t.Fatal(err)
		}
		testkit.Tool(t, testkit.Binary(t), "meta", "restore", f.path(backup), "--config", f.path("meta-1.toml"))
		f.Start("meta-1")
		f.Start("host-1")
		for _, v := range f.volumes() {
			f.ok("volume", "trust", v)
			f.ok("volume", "trust", v+"-clone")
		}
		f.checkContents()
		f.finish()
		f.checkContents()
	})
}

// A cluster that was upgraded by hand has skipped the check of `cairn upgrade`.
func TestFinishNamesRepositoriesOfAnOldFormat(t *testing.T) {
	f := unpackFixture(t, release.Latest)
	f.Start("meta-1")
	f.Start("host-1")
	f.Must(os.CopyFS(f.path("early"), os.DirFS("../../../../chunk/backup/testdata/format3")))
	var res testkit.Result
	for _, args := range [][]string{{"repo", "add", "early", f.path("early"), "--hosts", "all", "--no-encrypt"}, {"upgrade", "finish", "--force"}} {
		testkit.Until(t, args[0], func() bool {
			res = testkit.Run(t, testkit.Binary(t), append(args, "--meta", fixtureMeta)...)
			return res.Status == testkit.ExitOK
		})
	}
	testkit.WantText(t, res, "old format (early)")
}
