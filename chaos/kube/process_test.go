package kube

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"syscall"
)

// This file runs the rig's daemons. They are found through pid files, so that a later test can use
// a cluster that was kept.

// start starts a Kubernetes program or a node in a session of its own, so that it outlives a test
// that uses a kept cluster.
func (r rig) start(name string, line ...string) {
	r.t.Helper()
	r.check(os.MkdirAll(r.path("log"), 0o755))
	log, err := os.OpenFile(r.path("log", name+".log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	r.check(err)
	cmd := exec.Command(line[0], line[1:]...)
	cmd.Env, cmd.Stdout, cmd.Stderr = r.environment(), log, log
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	r.check(errors.Join(cmd.Start(), log.Close()))
	r.recordPid(name, cmd.Process.Pid)
	go func() { _ = cmd.Wait() }() // it ends by being killed
}

// recordPid registers a daemon that leads a process group.
func (r rig) recordPid(name string, pid int) { r.write("pid/"+name, strconv.Itoa(pid)) }

// signal sends a signal to all processes of a daemon.
func (r rig) signal(name string, sig syscall.Signal) error {
	text, err := os.ReadFile(r.path("pid", name))
	if err != nil {
		return err
	}
	pid, err := strconv.Atoi(string(text))
	if err != nil {
		return err
	}
	return syscall.Kill(-pid, sig)
}

// kill kills a daemon, and returns when its processes are gone.
func (r rig) kill(name string) {
	r.t.Helper()
	r.await(name+" is gone", func() error {
		if err := r.signal(name, syscall.SIGKILL); !errors.Is(err, syscall.ESRCH) {
			return errors.Join(err, fmt.Errorf("%s has processes", name))
		}
		return nil
	})
	r.check(os.Remove(r.path("pid", name)))
}

// started reports whether a daemon was started and not killed since.
func (r rig) started(name string) bool {
	_, err := os.Stat(r.path("pid", name))
	return err == nil
}

func (r rig) killAll() {
	daemons, err := os.ReadDir(r.path("pid"))
	if !errors.Is(err, os.ErrNotExist) {
		r.check(err)
	}
	for _, d := range daemons {
		r.kill(d.Name())
	}
}
