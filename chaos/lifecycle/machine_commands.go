// This file runs the commands that start daemons themselves, through systemctl or `upgrade --exec`.

package lifecycle

import (
	"bufio"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
)

// A service stands in for systemd, or for ssh and the package manager, during one command.
type service struct {
	program string                     // runs the command; "": the cluster's
	root    string                     // not "": its etc and lib are the command's /etc/cairn and /var/lib/cairn
	victim  *daemon                    // of a crash at a call that is not made to a daemon
	serve   func(words []string) error // carries out a request
}

// errRequestFails makes a request end with status 1.
var errRequestFails = errors.New("the request fails")

// request returns a shell command that passes words to the service, and waits for its answer.
func request(words string) string {
	return "echo " + words + " >&3; read status <&4; exit ${status:-1}"
}

// enterMachine is a script that runs its arguments on the machine whose root is $0. With its own
// /run, the command has no local socket, and so no more rights than its token or key gives it.
const enterMachine = `set -e
for dir in /run /var/lib /etc; do mount -n -t tmpfs machine $dir; done
mkdir -p /run/systemd/system /run/bin "$0/etc" "$0/lib"
ln -s "$0/etc" /etc/cairn
ln -s "$0/lib" /var/lib/cairn
printf '#!/bin/sh\n%s\n' "$SYSTEMCTL" >/run/bin/systemctl
chmod +x /run/bin/systemctl
PATH=/run/bin:$PATH exec "$@"`

// Such a command uses TLS, so the interposer counts these system calls instead of RPCs. The delay
// lets a signal arrive before the next one.
const tracedCalls = "/^(connect|fsync|rename.*)$"

var tracer = []string{"strace", "-D", "-f", "--seccomp-bpf", "-qq", "-o", "/dev/fd/5", "-e", "signal=none", "-e", "trace=" + tracedCalls, "-e", "inject=" + tracedCalls + ":delay_exit=3000"}

// A serviceLink has the pipes between a service and one run of its command.
type serviceLink struct {
	*service
	requests, calls chan string
	answers         *os.File
	inherited, own  []*os.File // the command's descriptors 3 to 5, and their other ends
}

func (s *service) open() (*serviceLink, error) {
	if s == nil {
		return &serviceLink{}, nil
	}
	requests, fd3, err3 := os.Pipe()
	fd4, answers, err4 := os.Pipe()
	calls, fd5, err5 := os.Pipe()
	l := &serviceLink{s, linesOf(requests), linesOf(calls), answers, []*os.File{fd3, fd4, fd5}, []*os.File{requests, answers, calls}}
	return l, errors.Join(err3, err4, err5)
}

func linesOf(f *os.File) chan string {
	lines := make(chan string)
	go func() {
		defer close(lines)
		for s := bufio.NewScanner(f); s.Scan(); {
			lines <- s.Text()
		}
	}()
	return lines
}

func (l *serviceLink) close() {
	if l.service == nil {
		return
	}
	for _, f := range slices.Concat(l.inherited, l.own) {
		_ = f.Close() // a pipe has nothing to flush
	}
	for range l.requests {
	}
	for range l.calls {
	}
}

// adapt connects a command that has not started yet to the service.
func (l *serviceLink) adapt(cmd *exec.Cmd, traced bool) {
	if l.service == nil {
		return
	}
	if cmd.ExtraFiles = l.inherited; l.program != "" {
		cmd.Path, cmd.Args[0] = l.program, l.program
	}
	if l.root != "" {
		cmd.Path, cmd.Args = "/bin/sh", slices.Concat([]string{"sh", "-c", enterMachine, l.root}, when(traced, tracer), cmd.Args)
		cmd.Env = append(cmd.Env, "CAIRN_META=", "SYSTEMCTL="+request(`"$@"`))
		cmd.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS}
	}
}

// answer carries out a request. With lost, it then reports a failure, as ssh does if its connection breaks.
func (l *serviceLink) answer(line string, lost bool) error {
	err, status := l.serve(strings.Fields(line)), 0
	if err != nil || lost {
		status = 1
	}
	if errors.Is(err, errRequestFails) {
		err = nil
	}
	_, writeErr := fmt.Fprintln(l.answers, status)
	return errors.Join(err, writeErr)
}

// systemd returns the service for the daemons of one machine.
func (r *round) systemd(daemons ...*daemon) *service {
	return &service{root: daemons[0].dir, victim: r.metas[0], serve: func(words []string) error {
		r.trace("  systemctl %s", strings.Join(words, " "))
		named := slices.DeleteFunc(slices.Clone(daemons), func(d *daemon) bool {
			return !slices.Contains(words, "cairn-"+d.kind) && !slices.Contains(words, "cairn-"+d.kind+".service")
		})
		switch words[0] {
		case "enable":
			for _, d := range named {
				if err := d.adoptConfig(); err != nil {
					return err
				}
			}
		case "try-restart":
			stop(syscall.SIGTERM, named...)
		case "disable":
			stop(syscall.SIGTERM, named...)
			return nil
		default:
			return fmt.Errorf("the stand-in for systemctl does not know %q", words)
		}
		return r.start(named...)
	}}
}

// etc is /etc/cairn for the commands that run on a daemon's machine.
func (d *daemon) etc() string { return filepath.Join(d.dir, "etc") }
