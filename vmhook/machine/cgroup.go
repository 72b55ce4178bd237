// This file puts a machine's processes into a cgroup of their own, which has their limits.

package machine

import (
	"errors"
	"fmt"
	"os"

	"github.com/cairnstore/cairn/internal/systemd"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/cage"
)

// confine moves the QEMU with the given pid, and the machine's TPM, out of the cgroup of the host
// process. It is idempotent.
func (r *record) confine(qemu int) error {
	tpm, err := r.tpmPIDs()
	pids := append([]int{qemu}, tpm...)
	for _, pid := range pids {
		// Guests must not inherit the host process's protection from the OOM killer. A failure here
		// affects only the order in which processes are killed.
		_ = os.WriteFile(fmt.Sprintf("/proc/%d/oom_score_adj", pid), []byte("0"), 0)
	}
	s := &r.Spec
	switch {
	case systemd.Available():
		err = errors.Join(err, s.scope(pids).Start())
	case s.Cage != nil && s.Cage.UID != 0:
		err = errors.Join(err, cage.Limit(s.Cage.UID, pids, s.limits()))
	}
	return err
}

// scope returns a machine's scope. At a shutdown it outlasts the host process, which stops the guest,
// and the fencing agent outlasts it. QEMU's pid makes its name unique, also while systemd still has the
// scope of the VM's previous run.
func (s *Spec) scope(pids []int) systemd.Scope {
	l := s.limits()
	return systemd.Scope{
		Name: fmt.Sprintf("cairn-vm-%s-%d.scope", s.Name, pids[0]), Description: "cairn VM " + s.Name, Slice: "machine.slice", PIDs: pids,
		Before: []string{systemd.HostUnit}, After: []string{systemd.GuardUnit},
		MemoryMaxBytes: l.MemoryBytes, TasksMax: uint64(l.Tasks), CPUWeight: uint64(l.CPUWeight()), CPUsMax: uint64(l.CPUsMax()),
	}
}

// Confine gives a machine the cgroup and the limits that Start would give it now. It may lack them because
// it has got more vCPUs, or the host process died while it started the machine.
func (m *Machine) Confine() error {
	m.mu.Lock()
	rec := m.rec
	m.mu.Unlock()
	err := rec.confine(m.proc.pid)
	if m.Exit() != "" { // Forget may have run already
		return rec.Spec.Cage.remove()
	}
	return err
}

// TryLimits returns an error if limits cannot be set for a machine that runs as uid.
func TryLimits(uid int) error {
	switch {
	case uid == 0:
		return status.Errorf(status.Permission, "only root may set them")
	case systemd.Available():
		return nil
	}
	return cage.TryLimits(uid)
}
