package cage

import (
	"errors"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/cairnstore/cairn/chaos/rig/testenv"
)

// system lists the paths that a shell needs.
var system = []string{"/bin", "/usr/bin", "/lib", "/lib64", "/usr/lib", "/proc"}

// needNamespaces skips the test unless this user can create a user namespace and mount in it.
func needNamespaces(t *testing.T) {
	t.Helper()
	testenv.Programs(t, system...)
	cmd := exec.Command("/bin/true")
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags:   syscall.CLONE_NEWUSER,
		Unshareflags: syscall.CLONE_NEWNS, // Go then makes the mounts private, which tests mounting
		UidMappings:  []syscall.SysProcIDMap{{HostID: os.Getuid(), Size: 1}},
		GidMappings:  []syscall.SysProcIDMap{{HostID: os.Getgid(), Size: 1}},
	}
	if err := cmd.Run(); err != nil {
		testenv.Missing(t, "user namespaces (%v)", err)
	}
}

// TestCageConfinesProgram runs a shell that inspects its sandbox, in a user namespace and, for
// root, with a dedicated user.
func TestCageConfinesProgram(t *testing.T) {
	needNamespaces(t)
	dir := t.TempDir()
	for _, name := range []string{"shown", "hidden", "written"} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(name+"\n"), 0o666); err != nil {
			t.Fatal(err)
		}
	}
	t.Setenv("SECRET", "x")
	uids := []int{0}
	if os.Getuid() == 0 {
		uids = append(uids, 2100000007)
	}
	for _, uid := range uids {
		if err := os.Chown(filepath.Join(dir, "written"), max(uid, os.Getuid()), -1); err != nil {
			t.Fatal(err)
		}
		c := Cage{UID: uid, Read: append([]string{filepath.Join(dir, "shown")}, system...), Write: []string{filepath.Join(dir, "written")}}
		cmd, err := c.Command("/bin/sh", "-c", `cd "$0"; echo *; cat shown; (echo y >written) 2>&1; (echo z >shown) 2>/dev/null || echo refused
			echo "secret=$SECRET"; grep -E 'Cap(Eff|Bnd)|NoNewPrivs' /proc/self/status; tail -n +3 /proc/self/net/dev | cut -d: -f1; ls /dev | grep -v kvm; echo $$`, dir)
		if err != nil {
			t.Fatal(err)
		}
		out, err := cmd.CombinedOutput()
		want := "shown written shown refused secret= CapEff: 0000000000000000 CapBnd: 0000000000000000 NoNewPrivs: 1 lo null urandom zero 1"
		if got := strings.Join(strings.Fields(string(out)), " "); err != nil || got != want {
			t.Errorf("user %d sees %q, %v; want %q", uid, got, err, want)
		}
	}
}

func TestCageReportsMissingPath(t *testing.T) {
	needNamespaces(t)
	cmd, err := Cage{Read: append([]string{"/no/such/file"}, system...)}.Command("/bin/true")
	if err != nil {
		t.Fatal(err)
	}
	if out, err := cmd.CombinedOutput(); err == nil || !strings.Contains(string(out), "/no/such/file") {
		t.Errorf("%s, %v", out, err)
	}
}

func TestOpenBoot(t *testing.T) {
	dir := t.TempDir()
	boot, out := filepath.Join(dir, "boot"), filepath.Join(dir, "out")
	if err := os.MkdirAll(filepath.Join(boot, "sub"), 0o755); err != nil {
		t.Fatal(err)
	}
	for name, mode := range map[string]os.FileMode{"boot/sub/kernel": 0o644, "boot/secret": 0o600, "out": 0o644} {
		if err := os.WriteFile(filepath.Join(dir, name), nil, mode); err != nil {
			t.Fatal(err)
		}
	}
	for link, to := range map[string]string{"in": "sub/kernel", "away": "../out", "absolute": out} {
		if err := os.Symlink(to, filepath.Join(boot, link)); err != nil {
			t.Fatal(err)
		}
	}
	for _, c := range []struct {
		path string
		dirs []string
		want error
	}{
		{boot + "/sub/kernel", nil, nil},
		{out, nil, nil},
		{boot + "/away", nil, nil},
		{boot + "/secret", nil, fs.ErrPermission},
		{boot + "/none", nil, fs.ErrNotExist},
		{boot, nil, fs.ErrInvalid},
		{boot + "/sub/kernel", []string{boot}, nil},
		{boot + "/sub/kernel", []string{"/none", boot}, nil},
		{boot + "/in", []string{boot}, nil},
		{boot + "/secret", []string{boot}, fs.ErrPermission},
		{boot + "/none", []string{boot}, fs.ErrNotExist},
		{boot + "/away", []string{boot}, fs.ErrPermission},
		{boot + "/absolute", []string{boot}, fs.ErrPermission},
		{boot + "/sub/../../out", []string{boot}, fs.ErrPermission},
		{boot + "-other/kernel", []string{boot}, fs.ErrPermission},
		{out, []string{boot}, fs.ErrPermission},
	} {
		f, err := OpenBoot(c.path, c.dirs)
		if !errors.Is(err, c.want) {
			t.Errorf("%s of %v: %v, want %v", c.path, c.dirs, err, c.want)
		}
		if f != nil {
			if err := f.Close(); err != nil {
				t.Error(err)
			}
		}
	}
}

func TestOpenPublicBoot(t *testing.T) {
	boot := t.TempDir()
	err := errors.Join(os.Mkdir(boot+"/open", 0o711), os.Mkdir(boot+"/closed", 0o750), os.Mkdir(boot+"/closed/open", 0o755),
		os.Symlink("closed/open/kernel", boot+"/link"), os.Symlink("closed/open", boot+"/dir"), os.Chmod(filepath.Dir(boot), 0o711), os.Chmod(boot, 0o711))
	for _, dir := range []string{"/open", "/closed/open"} {
		err = errors.Join(err, os.WriteFile(boot+dir+"/kernel", nil, 0o644))
	}
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		path string
		dirs []string
		want error
	}{
		{"/open/kernel", []string{boot}, nil},
		{"/open/none", []string{boot}, fs.ErrNotExist},
		{"/closed/open/kernel", []string{boot + "/closed"}, nil},
		{"/closed/open/kernel", []string{boot}, fs.ErrPermission},
		{"/open/kernel", nil, fs.ErrPermission},
		{"/open/none", nil, fs.ErrPermission},
		{"/closed/none", []string{boot}, fs.ErrPermission},
		{"/link", []string{boot}, fs.ErrPermission},
		{"/dir/kernel", []string{boot}, fs.ErrPermission},
	} {
		f, err := OpenPublicBoot(boot+c.path, c.dirs)
		if err == nil {
			err = f.Close()
		}
		if !errors.Is(err, c.want) {
			t.Errorf("%s of %v: %v, want %v", c.path, c.dirs, err, c.want)
		}
	}
}

func TestUsersFree(t *testing.T) {
	u := Users{First: 2100000100, Last: 2100000102}
	taken := map[int]bool{}
	for range 3 {
		uid, err := u.Free("vm", func(uid int) bool { return taken[uid] })
		if err != nil || taken[uid] || uid < u.First || uid > u.Last {
			t.Errorf("user %d after %v: %v", uid, taken, err)
		}
		taken[uid] = true
	}
	if uid, err := u.Free("vm", func(uid int) bool { return taken[uid] }); err == nil {
		t.Errorf("a fourth user of three: %d, %v", uid, err)
	}
	me := Users{First: os.Getuid(), Last: os.Getuid()}
	if uid, err := me.Free("vm", func(int) bool { return false }); err == nil {
		t.Errorf("user %d runs this test, and is free", uid)
	}
}
