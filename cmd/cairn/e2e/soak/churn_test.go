// This file has the commands and faults of a round.

package soak_test

import (
	"fmt"
	"syscall"

	"github.com/cairnstore/cairn/cmd/cairn/internal/testkit"
)

// fresh returns a name that no earlier round has used.
func (s *soak) fresh(kind string) string { return fmt.Sprint(kind, "-", s.round) }

// churn works on two hosts only, so that a leak adds up there.
func (s *soak) churn() {
	here, there := fmt.Sprint("host-", 1+s.round/2%2), fmt.Sprint("host-", 2-s.round/2%2)
	volume, clone := s.fresh("volume"), s.fresh("clone")
	snapshot := volume + "@" + s.fresh("snapshot")
	create := []string{"volume", "create", volume, "--size", "4M", "--if-not-exists"}
	if s.round%4 == 0 {
		create = append(create, "--encrypt")
	}
	s.retry(create...)
	s.io(volume, here, "write")
	repair := s.fault()
	s.retry("snapshot", "create", snapshot, "--if-not-exists")
	s.retry("volume", "clone", snapshot, clone, "--if-not-exists")
	s.io(clone, there, "read")
	repair()
	s.retry("volume", "flatten", clone)
	s.io(clone, there, "read")
	s.retry("snapshot", "rm", snapshot, "--if-exists")
	if s.round%2 == 0 {
		s.churnVM(here, there)
	} else {
		s.churnBackup(volume, there)
	}
	s.remove(clone)
	s.remove(volume)
	s.retry("status")
}

// io attaches a volume, and writes or verifies the round's pattern.
func (s *soak) io(volume, host, op string) {
	uri := s.retry("volume", "attach", volume, "--host", host)
	testkit.Tool(s.T, "qemu-io", "-f", "raw", uri, "-c", fmt.Sprintf("%s -P %d 0 256k", op, 1+s.round%255))
}

func (s *soak) remove(volume string) {
	s.retry("volume", "detach", volume)
	s.retry("volume", "rm", volume, "--now", "--if-exists")
}

func (s *soak) churnVM(here, there string) {
	vm := s.fresh("vm")
	s.T.Cleanup(func() { s.KillMachinesOf(vm) })
	s.retry("vm", "create", vm, "--image", "writer", "--memory", "32M", "--transport", []string{"nbd", "vhost-user"}[s.round/4%2], "--if-not-exists")
	s.retry("vm", "start", vm, "--host", here, "--if-not-running")
	s.KeepsWriting(vm)
	s.retry("vm", "migrate", vm, "--to", there)
	s.KeepsWriting(vm)
	s.retry("vm", "stop", vm, "--force")
	s.retry("vm", "rm", vm, "--now", "--if-exists")
	s.retry("volume", "rm", vm, "--now", "--if-exists")
}

func (s *soak) churnBackup(volume, host string) {
	restored := s.fresh("restored")
	backup := s.retry("backup", "create", volume, "scratch", "--no-encrypt")
	s.retry("backup", "restore", "scratch", volume, restored, "--if-not-exists")
	s.io(restored, host, "read")
	s.remove(restored)
	s.retry("backup", "rm", "scratch", backup, "--if-exists")
}

// fault begins a fault in every third round. A restart would hide a leak, so hosts 1 to 4, two
// metadata nodes and the second site keep their processes.
func (s *soak) fault() (repair func()) {
	if s.round%3 != 0 {
		return func() {}
	}
	faults := []struct {
		signal  syscall.Signal
		daemons []string
	}{
		{syscall.SIGKILL, []string{"host-6"}},
		{syscall.SIGSTOP, []string{"host-4"}},
		{syscall.SIGKILL, []string{s.follower}},
		{syscall.SIGKILL, []string{"host-5", "guard-5"}},
		{syscall.SIGTERM, []string{"host-6"}},
	}
	f := faults[s.round/3%len(faults)]
	if f.signal == syscall.SIGSTOP {
		s.Signal(f.signal, f.daemons...)
		return func() { s.Signal(syscall.SIGCONT, f.daemons...) }
	}
	for _, name := range f.daemons {
		s.Stop(name, f.signal)
	}
	return func() {
		for _, name := range f.daemons {
			s.start(name)
		}
	}
}
