// This file keeps the result of a probe current while packages are installed, upgraded and removed.

package platform

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/internal/retry"
	"github.com/cairnstore/cairn/proto/pb"
)

const (
	settleWait = 500 * time.Millisecond // after a change, for the rest of a package's files
	pollEvery  = 30 * time.Second       // if inotify is unavailable
)

// probeBackoff spaces the probes after QEMU has failed, as while its libraries are upgraded.
var probeBackoff = retry.Backoff{First: 2 * time.Second, Max: 10 * time.Minute}

// Tracker caches the result of System.Probe until a relevant file or the accelerator changes. It is safe for
// concurrent use.
type Tracker struct {
	// Check, if set before the first use, returns why a QEMU that works may not run VMs, or "". A
	// reason counts as a failed probe.
	Check func(qemu string) string

	system System
	accel  func() string
	probed chan struct{} // capacity 1: tells Watch that Current has probed

	mu      sync.Mutex // guards the fields below, and serialises probes
	stamp   string     // of the files at the last probe
	current *pb.HostPlatform
	failed  bool // the last probe must be repeated
}

// NewTracker returns a tracker that has not probed yet. See System.Probe for accel.
func NewTracker(s System, accel func() string) *Tracker {
	return &Tracker{system: s, accel: accel, probed: make(chan struct{}, 1)}
}

// Current returns what the system can run now. The caller must not modify the result.
func (t *Tracker) Current(ctx context.Context) *pb.HostPlatform {
	p, _, probed := t.refresh(context.WithoutCancel(ctx)) // a caller that gives up is not a problem of QEMU
	if probed {
		select {
		case t.probed <- struct{}{}:
		default:
		}
	}
	return p
}

func (t *Tracker) refresh(ctx context.Context) (p *pb.HostPlatform, failed, probed bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	stamp := stampOf(t.system.files())
	if probed = t.current == nil || t.failed || stamp != t.stamp || t.current.Accelerator != "" && t.current.Accelerator != t.accel(); probed {
		t.stamp = stamp
		t.current, t.failed = t.system.Probe(ctx, t.accel)
		if t.Check != nil && t.current.Problem == "" {
			t.current.Problem = t.Check(t.current.QemuPath)
			t.failed = t.current.Problem != ""
		}
	}
	return t.current, t.failed, probed
}

// Watch calls report with the current result, and again whenever it may have changed, until ctx
// ends. It repeats a report that fails. While nothing changes it does not wake up.
func (t *Tracker) Watch(ctx context.Context, report func(*pb.HostPlatform) error) {
	dirs := newDirWatch()
	defer dirs.close()
	for wait := probeBackoff.First; ; {
		var again <-chan time.Time
		if dirs.add(t.system.files()) != nil { // before the probe, so that no change is missed
			again = time.After(pollEvery)
		}
		p, failed, _ := t.refresh(ctx)
		switch {
		case ctx.Err() != nil:
			return
		case report(p) != nil:
			again = time.After(probeBackoff.First)
		case failed:
			again, wait = time.After(wait), probeBackoff.Next(wait)
		default:
			wait = probeBackoff.First
		}
		select {
		case <-ctx.Done():
		case <-again:
		case <-t.probed:
		case <-dirs.changed:
			select {
			case <-ctx.Done():
			case <-time.After(settleWait):
			}
		}
		if ctx.Err() != nil {
			return
		}
	}
}

// files returns the paths that the result of a probe depends on, whether they exist or not.
func (s System) files() []string {
	paths := append(s.programPaths(), s.descriptors()...)
	for _, dir := range descriptorDirs {
		paths = append(paths, s.Root+dir+"/*.json") // stands for new descriptors
	}
	for _, f := range append(s.flashes(UEFI), s.flashes(SecureUEFI)...) {
		paths = append(paths, f.Code, f.Vars)
	}
	for _, path := range paths {
		if target, err := filepath.EvalSymlinks(path); err == nil && target != path {
			paths = append(paths, target)
		}
	}
	return paths
}

// stampOf returns a text that changes when one of the files is created, replaced or removed.
func stampOf(paths []string) string {
	var b strings.Builder
	for _, path := range paths {
		var st unix.Stat_t
		if unix.Stat(path, &st) == nil {
			fmt.Fprintln(&b, path, st.Dev, st.Ino, st.Size, st.Ctim)
		}
	}
	return b.String()
}

// dirWatch signals changes in directories.
type dirWatch struct {
	fd      int
	file    *os.File      // of fd; nil if inotify is unavailable
	changed chan struct{} // capacity 1
}

func newDirWatch() *dirWatch {
	w := &dirWatch{changed: make(chan struct{}, 1)}
	var err error
	if w.fd, err = unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK); err != nil {
		return w // add fails
	}
	w.file = os.NewFile(uintptr(w.fd), "inotify")
	go func() {
		for events := make([]byte, 4096); ; {
			if _, err := w.file.Read(events); err != nil {
				return
			}
			select {
			case w.changed <- struct{}{}:
			default:
			}
		}
	}()
	return w
}

// add watches the directory of each path or, if that does not exist yet, its nearest ancestor.
func (w *dirWatch) add(paths []string) (failed error) {
	const (
		entries  = unix.IN_ONLYDIR | unix.IN_MASK_ADD | unix.IN_CREATE | unix.IN_MOVED_TO
		contents = unix.IN_DELETE | unix.IN_MOVED_FROM | unix.IN_CLOSE_WRITE | unix.IN_ATTRIB | unix.IN_MOVE_SELF
	)
	for _, path := range paths {
		dir := filepath.Dir(path)
		_, err := unix.InotifyAddWatch(w.fd, dir, entries|contents)
		for (errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ENOTDIR)) && dir != filepath.Dir(dir) {
			dir = filepath.Dir(dir)
			_, err = unix.InotifyAddWatch(w.fd, dir, entries)
		}
		if err != nil && !errors.Is(err, unix.EACCES) { // a directory in PATH may be another user's
			failed = err
		}
	}
	return failed
}

func (w *dirWatch) close() {
	if w.file != nil {
		_ = w.file.Close() // nothing was written
	}
}
