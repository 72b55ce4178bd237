// Package release lists cairn's releases, and gives the compatibility tests the source and
// binary of the latest. Both come from the git history, and are kept in the user's cache directory.
package release

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
)

// A Release is a commit whose stored data every later version opens.
type Release struct {
	Commit       string
	StateVersion uint32 // the newest version of the metadata state that it knows
	Toolchain    string // metadata commands use parsers of the standard library, which a newer Go may change
}

// Latest is release 1.2.0. Only its interfaces are promised, and only it can share a cluster with this version.
var Latest = Release{"3a224843", 8, "go1.26.8"}

// The earlier releases, of which the tests have only stored data.
var (
	First  = Release{Commit: "28b529c", StateVersion: 5}
	Second = Release{Commit: "978e5665", StateVersion: 6}
	Third  = Release{Commit: "42b81ef5", StateVersion: 7}
)

// All lists the releases, oldest first.
var All = []Release{First, Second, Third, Latest}

// ErrNoHistory means that the working tree is a shallow clone, or no clone at all.
var ErrNoHistory = errors.New("not in the git history; run `git fetch --unshallow`, or use a full clone")

// Source returns a directory with the release's source tree, which callers must not change.
func (r Release) Source() (string, error) {
	return cached("source-"+r.Commit, func(dir string) error {
		if exec.Command("git", "cat-file", "-e", r.Commit+"^{commit}").Run() != nil {
			return fmt.Errorf("release %s is %w", r.Commit, ErrNoHistory)
		}
		return run(exec.Command("bash", "-euo", "pipefail", "-c",
			`mkdir "$1"; git -C "$(git rev-parse --show-toplevel)" archive "$0" | tar -x -C "$1"`, r.Commit, dir))
	})
}

// Program returns the release's binary: cairn-COMMIT in the directory that CAIRN_RELEASES names, or
// else a build of its source.
func (r Release) Program() (string, error) {
	name := "cairn-" + r.Commit
	if dir := os.Getenv("CAIRN_RELEASES"); dir != "" {
		return exec.LookPath(filepath.Join(dir, name))
	}
	return cached(name, func(file string) error {
		return r.Build(file, "./cmd/cairn")
	})
}

// Build runs `go build` with these arguments in the release's source, and writes the program to file.
func (r Release) Build(file string, args ...string) error {
	source, err := r.Source()
	if err != nil {
		return err
	}
	cmd := exec.Command("go", append([]string{"build", "-C", source, "-trimpath", "-buildvcs=false", "-ldflags=-w", "-o", file}, args...)...)
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0", "GOTOOLCHAIN="+r.Toolchain)
	return run(cmd)
}

// cached returns the path of a file or directory in the cache. If it is missing, one process
// creates it under a temporary name while the others wait.
func cached(name string, create func(path string) error) (path string, err error) {
	cache, err := os.UserCacheDir()
	if err != nil {
		return "", err
	}
	path = filepath.Join(cache, "cairn-test", "releases", name)
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return "", err
	}
	lock, err := os.Create(path + ".lock")
	if err != nil {
		return "", err
	}
	defer func() { err = errors.Join(err, lock.Close()) }()
	if err := syscall.Flock(int(lock.Fd()), syscall.LOCK_EX); err != nil {
		return "", fmt.Errorf("locking %s: %w", lock.Name(), err)
	}
	if _, err := os.Stat(path); err == nil {
		return path, nil
	}
	if err := os.RemoveAll(path + ".new"); err != nil {
		return "", err
	}
	if err := create(path + ".new"); err != nil {
		return "", err
	}
	return path, os.Rename(path+".new", path)
}

func run(cmd *exec.Cmd) error {
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w\n%s", cmd, err, out)
	}
	return nil
}
