// This file runs the emulated TPM of a machine.

package machine

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/platform"
)

// A machine with a disk of kind TPM has a TPM 2.0, provided by an swtpm process in its own sandbox.
// Like QEMU, swtpm outlives the host process. It keeps its state in one file, which it replaces as
// a whole. Since swtpm cannot use NBD, the file is initialised from Spec.TPMState, and the
// machine's owner saves what Machine.TPMState returns, for which the guest waits (tpm_relay.go). In a
// live migration QEMU transfers the state.

const (
	tpmFile = "tpm2-00.permall" // the name that swtpm uses

	// TPMStateMax limits a TPM's state, in bytes. Real states are smaller.
	TPMStateMax = 256 << 10
)

func (s *Spec) hasTPM() bool {
	return slices.ContainsFunc(s.Disks, func(d Disk) bool { return d.Kind == TPM })
}

// tpmFD returns QEMU's descriptor for the TPM socket, which follows the NICs' files.
func (s *Spec) tpmFD() int { return nicFD + len(s.nicFiles()) }

func (s *Spec) tpmArgs() []string {
	if !s.hasTPM() {
		return nil
	}
	return []string{"-chardev", fmt.Sprintf("socket,id=tpm,fd=%d", s.tpmFD()), "-tpmdev", "emulator,id=tpm,chardev=tpm", "-device", "tpm-crb,tpmdev=tpm"}
}

// startTPM starts a machine's TPM, adds it to the record, and returns QEMU's end of its socket, or
// nil if the machine has no TPM. Forget stops the process.
func startTPM(rec *record, f files, log *os.File) (qemu *os.File, err error) {
	s := &rec.Spec
	if !s.hasTPM() {
		return nil, nil
	}
	cmd, err := s.tpmCommand(f)
	if err != nil {
		return nil, err
	}
	if err := s.createTPMDir(f); err != nil {
		return nil, status.Errorf(status.IO, "the TPM of VM %s: %w", s.Name, err)
	}
	qemu, own, err := socketPair()
	if err != nil {
		return nil, status.Errorf(status.IO, "the TPM of VM %s: %w", s.Name, err)
	}
	cmd.ExtraFiles, cmd.Stdout, cmd.Stderr = []*os.File{own}, log, log
	if err = cmd.Start(); err == nil {
		rec.TPMPID = cmd.Process.Pid
		rec.TPMStart, err = startTicks(rec.TPMPID)
		err = cmp.Or(err, rec.save(f))
		go func() { _ = cmd.Wait() }() // its log shows why it exited
	}
	if err = errors.Join(err, own.Close()); err != nil {
		return nil, errors.Join(status.Errorf(status.IO, "the TPM of VM %s: %w", s.Name, err), qemu.Close())
	}
	if s.RelayTPM {
		if qemu, err = startRelay(rec, f, qemu, log); err != nil {
			return nil, status.Errorf(status.IO, "the TPM of VM %s: %w", s.Name, err)
		}
	}
	return qemu, nil
}

func (s *Spec) tpmCommand(f files) (*exec.Cmd, error) {
	program, err := platform.FindTPM()
	if err != nil {
		return nil, fmt.Errorf("VM %s: %w", s.Name, err)
	}
	args := []string{"socket", "--tpm2", "--tpmstate", "dir=.", "--ctrl", "type=unixio,clientfd=3", "--terminate"}
	if s.Cage == nil {
		cmd := exec.Command(program, args...)
		cmd.Dir, cmd.Env, cmd.SysProcAttr = f.tpm, []string{}, &syscall.SysProcAttr{Setsid: true}
		return cmd, nil
	}
	c, program, err := caged(program)
	if err != nil {
		return nil, err
	}
	c.UID, c.Files, c.Write, c.Dir = s.Cage.UID, 1, []string{f.tpm}, f.tpm
	return c.Command(program, args...)
}

// createTPMDir recreates the TPM's directory with its initial state.
func (s *Spec) createTPMDir(f files) error {
	if err := cmp.Or(os.RemoveAll(f.tpm), os.Mkdir(f.tpm, 0o700)); err != nil {
		return err
	}
	if file := filepath.Join(f.tpm, tpmFile); len(s.TPMState) > 0 {
		if err := cmp.Or(os.WriteFile(file, s.TPMState, 0o600), s.Cage.chown(file)); err != nil {
			return err
		}
	}
	return s.Cage.chown(f.tpm)
}

// endTPM stops the TPM of a machine that has exited. swtpm exits on its own unless QEMU never
// connected to it.
func (r *record) endTPM(f files) error {
	pids, err := r.tpmPIDs()
	for _, pid := range pids {
		if p, err := adopt(pid); err == nil { // otherwise it has exited in the meantime
			if err := p.kill(); err != nil && !errors.Is(err, os.ErrProcessDone) {
				return status.Errorf(status.IO, "stop the TPM of VM %s: %w", r.Spec.Name, err)
			}
			<-p.done
		}
	}
	return errors.Join(err, os.RemoveAll(f.tpm), os.RemoveAll(f.tpmSocket()))
}

// tpmPIDs returns swtpm and its relay, if they are running.
func (r *record) tpmPIDs() ([]int, error) {
	tpm, err := r.alive(r.TPMPID, r.TPMStart)
	relay, rerr := r.alive(r.RelayPID, r.RelayStart)
	return slices.DeleteFunc([]int{tpm, relay}, func(pid int) bool { return pid == 0 }), errors.Join(err, rerr)
}

// TPMState returns the current state of the machine's TPM, or nil if there is none yet. It works
// until Forget.
func (m *Machine) TPMState() ([]byte, error) {
	state, err := readTPMFile(filepath.Join(m.files.tpm, tpmFile))
	if err != nil {
		return nil, status.Errorf(status.IO, "the TPM of VM %s: %w", m.spec.Name, err)
	}
	if len(state) > TPMStateMax {
		return nil, status.Errorf(status.TooBig, "the TPM state of VM %s is larger than %d bytes", m.spec.Name, TPMStateMax)
	}
	return state, nil
}

// readTPMFile returns nil if there is no file. Its directory belongs to swtpm and is untrusted, so the read
// neither follows symlinks nor blocks.
func readTPMFile(path string) ([]byte, error) {
	file, err := os.OpenFile(path, os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	state, err := io.ReadAll(io.NewSectionReader(file, 0, TPMStateMax+1))
	return state, errors.Join(err, file.Close())
}
