// Package testenv gives tests what they need from the machine: the cairn binary, root privileges
// and external programs.
//
// A test that lacks a prerequisite is skipped with a message that names it, so `go test ./...`
// passes wherever Go is installed. `make test` lists the skipped tests, and fails on them under CI.
// With `go test`, CAIRN_TEST_STRICT turns every such skip into a failure.
package testenv

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

// The daemons that tests start must neither query this machine's drives nor report their health,
// and commands must not reach the developer's own cluster.
func init() {
	if err := errors.Join(os.Setenv("CAIRN_SMARTCTL", ""), os.Unsetenv("CAIRN_META"), os.Unsetenv("CAIRN_DIR")); err != nil {
		panic(err)
	}
}

// Missing ends a test that cannot run on this machine. The message names the prerequisite, for
// example "a loop device".
func Missing(t testing.TB, format string, args ...any) {
	t.Helper()
	what := fmt.Sprintf(format, args...)
	if os.Getenv("CAIRN_TEST_STRICT") != "" {
		t.Fatalf("this test needs %s", what)
	}
	t.Skipf("needs %s", what)
}

// Root skips the test unless it runs as root, and may administer mounts and networks. In an ordinary
// container, root may not.
func Root(t testing.TB) {
	t.Helper()
	if os.Geteuid() != 0 {
		Missing(t, "root privileges")
	}
	const needed = 1<<unix.CAP_SYS_ADMIN | 1<<unix.CAP_NET_ADMIN
	var has [2]unix.CapUserData
	if err := unix.Capget(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &has[0]); err != nil {
		t.Fatal(err)
	}
	if has[0].Effective&needed != needed {
		Missing(t, "the capabilities CAP_SYS_ADMIN and CAP_NET_ADMIN")
	}
}

// Programs skips the test unless every named program is installed. An absolute path may name any
// file.
func Programs(t testing.TB, names ...string) {
	t.Helper()
	for _, name := range names {
		_, err := exec.LookPath(name)
		if filepath.IsAbs(name) {
			_, err = os.Stat(name)
		}
		if err != nil {
			Missing(t, "%s", name)
		}
	}
}

// Binary returns the path of the cairn binary: $CAIRN_BIN if it is set, and otherwise a build of
// the working tree.
func Binary(t testing.TB) string {
	t.Helper()
	if path := os.Getenv("CAIRN_BIN"); path != "" {
		return path
	}
	path, err := buildOnce()
	if err != nil {
		t.Fatalf("building cairn: %v", err)
	}
	return path
}

var buildOnce = sync.OnceValues(build)

// build compiles cairn into the user's cache directory. The test binaries of all packages share
// the result: they take turns under a file lock, and `go build` leaves a current binary alone.
func build() (path string, err error) {
	module, err := exec.Command("go", "env", "GOMOD").Output()
	if err != nil {
		return "", fmt.Errorf("go env GOMOD: %w", err)
	}
	root := filepath.Dir(strings.TrimSpace(string(module)))
	cache, err := os.UserCacheDir()
	if err != nil {
		return "", err
	}
	dir := filepath.Join(cache, "cairn-test", fmt.Sprintf("%.8x", sha256.Sum256([]byte(root))))
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return "", err
	}
	lock, err := os.Open(dir)
	if err != nil {
		return "", err
	}
	defer func() { err = errors.Join(err, lock.Close()) }()
	if err := syscall.Flock(int(lock.Fd()), syscall.LOCK_EX); err != nil {
		return "", fmt.Errorf("locking %s: %w", dir, err)
	}
	path = filepath.Join(dir, "cairn")
	cmd := exec.Command("go", "build", "-buildvcs=false", "-o", path, "./cmd/cairn")
	cmd.Dir = root
	if out, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("%w\n%s", err, out)
	}
	return path, nil
}

// Long skips the test unless a suite beyond `make test` runs it. Such a test is slow, and
// its name starts with TestLong.
func Long(t testing.TB) {
	t.Helper()
	if !strings.HasPrefix(t.Name(), "TestLong") {
		t.Fatal("the name of a long test must start with TestLong, or `make test-long` does not run it")
	}
	if os.Getenv("CAIRN_TEST_LONG") == "" {
		t.Skip("a long test; `make test-long` or `make chaos` runs it")
	}
}

// Rounds returns how often a test repeats a fault or a scenario: few times for a release, and many in
// `make chaos`, which sets CAIRN_TEST_ROUNDS to "many". That variable may also hold a number.
// The few rounds must still include each kind of fault that the test has.
func Rounds(t testing.TB, few, many int) int {
	t.Helper()
	text := os.Getenv("CAIRN_TEST_ROUNDS")
	switch text {
	case "":
		return few
	case "many":
		return many
	}
	n, err := strconv.Atoi(text)
	if err != nil || n < 1 {
		t.Fatalf(`CAIRN_TEST_ROUNDS is %q: it takes "many" or a positive number`, text)
	}
	return n
}
