package fault

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/proto/status"
)

// This file implements Processes, which kills, stops and pauses a cluster's processes.

// dieTimeout limits the wait for a killed process. A process in an uninterruptible call to a hung
// disk dies late.
const dieTimeout = 10 * time.Second

// maxPid is PID_MAX_LIMIT of 64-bit Linux.
const maxPid = 1 << 22

// Processes is a Cluster of local processes. It uses the pid files and hold files of `cairn up
// --processes`: DIR/run/NAME.pid and DIR/run/NAME.hold.
type Processes struct {
	Dir    string                 // the cluster's directory
	Exe    string                 // path of the binary that they must run; "" accepts any
	Leader func() (string, error) // returns the name of the metadata leader
}

var _ Cluster = Processes{}

var pidFile = regexp.MustCompile(`^([a-z]+)-[0-9]+\.pid$`)

// Names lists the processes of a kind that have a pid file, or nil if there are none.
func (p Processes) Names(kind string) []string {
	entries, err := os.ReadDir(filepath.Join(p.Dir, "run"))
	if err != nil {
		return nil // no cluster; NewScheduler will reject the script
	}
	var names []string
	for _, e := range entries {
		if m := pidFile.FindStringSubmatch(e.Name()); m != nil && m[1] == kind {
			names = append(names, strings.TrimSuffix(e.Name(), ".pid"))
		}
	}
	slices.Sort(names)
	return names
}

// MetaLeader calls Leader.
func (p Processes) MetaLeader() (string, error) {
	if p.Leader == nil {
		return "", status.Errorf(status.Unsupported, "cannot find the metadata leader: Processes.Leader is not set")
	}
	return p.Leader()
}

// Kill sends SIGKILL and waits until the process is gone.
func (p Processes) Kill(name string) (err error) {
	fd, err := p.open(name)
	if err != nil {
		return err
	}
	defer closeFD(fd, &err)
	if err := signal(fd, name, unix.SIGKILL); err != nil {
		return err
	}
	return waitGone(fd, name)
}

// Stop sends SIGTERM and waits until the process is gone, for at most the given time.
func (p Processes) Stop(name string, most time.Duration) (err error) {
	fd, err := p.open(name)
	if err != nil {
		return err
	}
	defer closeFD(fd, &err)
	if err := signal(fd, name, unix.SIGTERM); err != nil {
		return err
	}
	gone, err := poll(fd, most)
	if err == nil && !gone {
		err = status.Errorf(status.Timeout, "%s is still running %v after SIGTERM; check its log", name, most)
	}
	return err
}

// Pause stops the process and resumes it after d. It is not an error if the process is killed
// meanwhile.
func (p Processes) Pause(name string, d time.Duration) (err error) {
	fd, err := p.open(name)
	if err != nil {
		return err
	}
	defer closeFD(fd, &err)
	if err := signal(fd, name, unix.SIGSTOP); err != nil {
		return err
	}
	if _, err := poll(fd, d); err != nil { // returns early if the process is killed
		return errors.Join(fmt.Errorf("wait while %s is paused: %w", name, err), signal(fd, name, unix.SIGCONT))
	}
	if err := signal(fd, name, unix.SIGCONT); err != nil && !errors.Is(err, status.NotFound) {
		return err
	}
	return nil
}

// Hold makes the supervisor leave the process down once it dies.
func (p Processes) Hold(name string) error {
	if err := os.WriteFile(p.file(name, "hold"), nil, 0o644); err != nil {
		return fmt.Errorf("hold %s: %w", name, err)
	}
	return nil
}

// Release lets the supervisor start the process again.
func (p Processes) Release(name string) error {
	if err := os.Remove(p.file(name, "hold")); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("release %s: %w", name, err)
	}
	return nil
}

func (p Processes) file(name, ext string) string {
	return filepath.Join(p.Dir, "run", name+"."+ext)
}

// open returns a pidfd for the process in a pid file, or NotFound if it is not running. Because the
// kernel reuses pids, open first pins the process with the descriptor and then verifies it: it must
// not be younger than the file, and must run the right binary.
func (p Processes) open(name string) (int, error) {
	text, err := os.ReadFile(p.file(name, "pid"))
	if errors.Is(err, os.ErrNotExist) {
		return -1, status.Errorf(status.NotFound, "%s is not running: it has no pid file", name)
	}
	if err != nil {
		return -1, fmt.Errorf("find %s: %w", name, err)
	}
	pid, err := strconv.Atoi(string(bytes.TrimSpace(text)))
	if err != nil || pid <= 1 || pid > maxPid {
		// The supervisor may have created the file but not written it yet.
		return -1, status.Errorf(status.NotFound, "%s is not running: its pid file contains %q", name, text)
	}
	fd, err := unix.PidfdOpen(pid, 0)
	if errors.Is(err, unix.ESRCH) {
		return -1, status.Errorf(status.NotFound, "%s is not running: process %d is gone", name, pid)
	}
	if err != nil {
		return -1, fmt.Errorf("open process %d of %s: %w", pid, name, err)
	}
	if err := p.check(name, pid); err != nil {
		closeFD(fd, &err)
		return -1, err
	}
	return fd, nil
}

// check rejects a process other than the one that the pid file was written for.
func (p Processes) check(name string, pid int) error {
	gone := func(why string) error {
		return status.Errorf(status.NotFound, "%s is not running: %s", name, why)
	}
	if p.Exe != "" {
		exe, err := os.Readlink(fmt.Sprintf("/proc/%d/exe", pid))
		if err != nil {
			return gone(fmt.Sprintf("process %d is gone", pid))
		}
		if strings.TrimSuffix(exe, " (deleted)") != p.Exe {
			return gone(fmt.Sprintf("process %d is %s, not %s", pid, exe, p.Exe))
		}
	}
	info, err := os.Stat(p.file(name, "pid"))
	if err != nil {
		return gone("its pid file is gone")
	}
	state, err := linux.ReadProcess(pid)
	if err != nil {
		return gone(fmt.Sprintf("process %d is gone", pid))
	}
	age := linux.SinceBoot() - time.Duration(state.Started)*linux.Tick
	if fileAge := time.Since(info.ModTime()); age+time.Second < fileAge {
		return gone(fmt.Sprintf("process %d is younger than its pid file", pid))
	}
	return nil
}

func signal(fd int, name string, sig unix.Signal) error {
	err := unix.PidfdSendSignal(fd, sig, nil, 0)
	if errors.Is(err, unix.ESRCH) {
		return status.Errorf(status.NotFound, "%s is not running: it has just exited", name)
	}
	if err != nil {
		return fmt.Errorf("send %v to %s: %w", sig, name, err)
	}
	return nil
}

func waitGone(fd int, name string) error {
	gone, err := poll(fd, dieTimeout)
	if err != nil {
		return fmt.Errorf("wait for %s to exit: %w", name, err)
	}
	if !gone {
		return status.Errorf(status.Timeout, "%s is still running %v after SIGKILL; see /proc/PID/stack for where it is blocked", name, dieTimeout)
	}
	return nil
}

// poll waits up to d for the process to exit.
func poll(fd int, d time.Duration) (gone bool, err error) {
	end := time.Now().Add(d)
	for {
		left := max(0, time.Until(end))
		ms := int((left + time.Millisecond - 1) / time.Millisecond)
		n, err := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, ms)
		if errors.Is(err, unix.EINTR) {
			continue
		}
		return n > 0, err
	}
}

func closeFD(fd int, err *error) {
	if cerr := unix.Close(fd); cerr != nil {
		*err = errors.Join(*err, fmt.Errorf("close a pidfd: %w", cerr))
	}
}
