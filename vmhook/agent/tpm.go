// This file stores the state of a VM's TPM in a volume.

package agent

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"
	"time"

	"github.com/cairnstore/cairn/internal/linux"
	"github.com/cairnstore/cairn/internal/retry"
	nbdclient "github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/machine"
)

// A VM's TPM state is kept in a small volume, so that it follows the VM. The volume has two halves,
// which are written alternately. Each has this layout, in big-endian:
//
//	0   CRC-32 (IEEE) of everything that follows, up to the end of the state
//	4   sequence number, one more than the other half's; the first is 1
//	12  length of the state
//	16  the state, as written by swtpm
//
// The intact half with the higher sequence number is current. If a crash interrupts a write, the
// other half still holds the previous state.
const (
	tpmHead = 16
	tpmHalf = machine.TPMStateMax + ids.BlockSize

	// TPMVolumeBytes is the size of that volume.
	TPMVolumeBytes = 2 * tpmHalf

	tpmEvery = 200 * time.Millisecond // interval of checks for a changed TPM state
	tpmWait  = 10 * time.Second       // timeout for I/O on its volume
)

// readTPM returns the newest state and its sequence number, which is 0 for a new volume.
func readTPM(dev io.ReaderAt) (state []byte, number uint64, err error) {
	all := make([]byte, TPMVolumeBytes)
	if _, err := dev.ReadAt(all, 0); err != nil {
		return nil, 0, err
	}
	be := binary.BigEndian
	for _, half := range [][]byte{all[:tpmHalf], all[tpmHalf:]} {
		n, length := be.Uint64(half[4:]), be.Uint32(half[12:])
		if n > number && length <= machine.TPMStateMax && be.Uint32(half) == crc32.ChecksumIEEE(half[4:tpmHead+length]) {
			state, number = half[tpmHead:tpmHead+length], n
		}
	}
	// The first half is written only after the second is complete.
	if number == 0 && len(bytes.Trim(all[:tpmHalf], "\x00")) > 0 {
		return nil, 0, status.Errorf(status.Corrupt, "its volume does not contain a TPM state: restore that volume, or remove it from the VM")
	}
	return state, number, nil
}

// tpmVolume is a volume that holds a TPM state.
type tpmVolume interface {
	io.ReaderAt
	io.WriterAt
	Flush() error
}

// writeTPM durably stores state as the newest state.
func writeTPM(dev tpmVolume, state []byte) error {
	has, number, err := readTPM(dev)
	if err != nil {
		return err
	}
	if bytes.Equal(has, state) {
		return dev.Flush() // the previous attempt may have failed just before its flush
	}
	number++
	half, be := make([]byte, (tpmHead+len(state)+ids.BlockSize-1)/ids.BlockSize*ids.BlockSize), binary.BigEndian
	be.PutUint64(half[4:], number)
	be.PutUint32(half[12:], uint32(len(state)))
	copy(half[tpmHead:], state)
	be.PutUint32(half, crc32.ChecksumIEEE(half[4:tpmHead+len(state)]))
	if _, err := dev.WriteAt(half, int64(number%2)*tpmHalf); err != nil {
		return err
	}
	return dev.Flush()
}

// onTPM opens a TPM's volume and calls do, with a timeout of tpmWait.
func onTPM(ctx context.Context, uri string, do func(tpmVolume) error) error {
	ctx, cancel := context.WithTimeout(ctx, tpmWait)
	defer cancel()
	dev, err := nbdclient.Dial(ctx, uri, nil)
	if err == nil {
		stop := context.AfterFunc(ctx, func() { dev.Cut(ctx.Err()) })
		defer stop()
		err = errors.Join(do(dev), dev.Close())
	}
	if err != nil {
		return status.Errorf(status.Of(err), "TPM state: %w", err)
	}
	return nil
}

// loadTPM reads the state of a TPM that is about to start.
func loadTPM(ctx context.Context, uri string) (state []byte, err error) {
	err = onTPM(ctx, uri, func(dev tpmVolume) (err error) {
		state, _, err = readTPM(dev)
		return err
	})
	return state, err
}

// keepTPM saves each change of a machine's TPM state, and returns when the machine exits or the
// agent is closed.
func (a *Agent) keepTPM(e *vm) error {
	if e.m.RelaysTPM() {
		ctx, cancel := context.WithCancel(a.ctx)
		defer cancel()
		a.wg.Go(func() { e.serveTPM(ctx) })
	}
	var failed error
	for last := e.tpmDisk().URI == ""; !last; {
		select {
		case <-time.After(tpmEvery):
		case <-e.m.Done():
			last = true
		case <-a.ctx.Done():
			return failed // the next host process continues
		}
		err := e.saveTPM(a.ctx)
		if err != nil && failed == nil {
			a.cfg.Log.Warn("cannot save a VM's TPM state yet", "vm", e.name, "err", err)
		}
		a.cfg.Retries.Note(retry.Work{Kind: "tpm", Name: e.name}, err)
		failed = err
	}
	return failed
}

// serveTPM saves each change for which the guest waits. keepTPM reports failures.
func (e *vm) serveTPM(ctx context.Context) {
	for ; ctx.Err() == nil; _ = linux.Sleep(ctx, tpmEvery) {
		if e.ownsTPM() {
			_ = e.m.ServeTPM(ctx, func() error { return e.saveTPM(ctx) })
		} else if e.tpmLeaves() { // it was adopted after the handover
			_ = e.m.ServeTPM(ctx, func() error {
				if !e.tpmLeaves() {
					return status.Unavailable
				}
				return nil
			})
		}
	}
}

// handOverTPM releases the TPM's responses without saving. QEMU sends its final state only once it has them, and
// the guest does not see them before saveMovedTPM.
func (e *vm) handOverTPM() {
	e.handedOver.Store(true)
	if end := e.endTPMSave.Load(); end != nil {
		(*end)()
	}
}

// tpmLeaves reports whether handOverTPM applies. An outdated heartbeat reply may repeat Finish after GoBack.
func (e *vm) tpmLeaves() bool { return e.handedOver.Load() && e.m.Status().State != "running" }

// saveMovedTPM precedes the resumption of a guest after a handover. After a failure, keepTPM continues.
func (a *Agent) saveMovedTPM(ctx context.Context, e *vm) {
	if e.m.RelaysTPM() && e.served.Load() {
		if err := e.storeTPM(ctx); err != nil {
			a.cfg.Log.Warn("cannot save a migrated VM's TPM state yet", "vm", e.name, "err", err)
		}
	}
}

// ownsTPM reports whether a machine has been given its disks. It then stays true.
func (e *vm) ownsTPM() bool { return e.served.Load() && !e.m.Arriving() }

// tpmDisk returns the volume of a machine's TPM, or the zero Disk.
func (e *vm) tpmDisk() machine.Disk {
	for _, d := range e.m.Spec().Disks {
		if d.Kind == machine.TPM {
			return d
		}
	}
	return machine.Disk{}
}

// saveTPM writes a machine's TPM state to its volume if it has changed. It writes nothing for a
// machine that has not been given its disks.
func (e *vm) saveTPM(ctx context.Context) error {
	if !e.ownsTPM() {
		return nil
	}
	return e.storeTPM(ctx)
}

// storeTPM is saveTPM for a machine whose TPM is known to have the VM's state.
func (e *vm) storeTPM(ctx context.Context) error {
	e.savingTPM.Lock()
	defer e.savingTPM.Unlock()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if e.endTPMSave.Store(&cancel); e.tpmLeaves() {
		return nil
	}
	state, err := e.m.TPMState()
	if err == nil && len(state) > 0 && !bytes.Equal(state, e.savedTPM) {
		e.savedTPM = nil // a failed write may have reached the volume
		if err = onTPM(ctx, e.tpmDisk().URI, func(dev tpmVolume) error { return writeTPM(dev, state) }); err == nil {
			e.savedTPM = state
		}
	}
	return err
}

// SaveTPM brings a volume up to date if it holds the TPM state of a running machine. If that has no relay,
// a snapshot could otherwise lack the changes of the last tpmEvery, or all since the volume last accepted a write.
func (a *Agent) SaveTPM(ctx context.Context, volume string) error {
	for _, e := range a.running() {
		if e.volumes.has(volume) && e.tpmDisk().Name == volume {
			return e.saveTPM(ctx)
		}
	}
	return nil
}
