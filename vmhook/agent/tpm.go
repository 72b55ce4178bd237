package agent

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"
	"time"

	nbdclient "github.com/cairnstore/cairn/nbd/client"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
	"github.com/cairnstore/cairn/vmhook/machine"
)

// What a VM's TPM remembers is kept in a small volume, so that it goes where the VM goes.
// The volume has two halves, which are written in turn. Each is, in big-endian:
//
//	0   CRC-32 (IEEE) of all that follows, to the state's end
//	4   number, one more than the other half's; the first is 1
//	12  length of the state
//	16  the state, as swtpm has written it
//
// The whole half with the higher number counts. Crash points: a write that is cut leaves the
// other half, which has the state before.
const (
	tpmHead = 16
	tpmHalf = machine.TPMStateMax + ids.BlockSize

	// TPMVolumeBytes is the size of that volume.
	TPMVolumeBytes = 2 * tpmHalf

	tpmEvery = 200 * time.Millisecond // between two looks whether a TPM has changed
	tpmWait  = 10 * time.Second       // for its volume
)

// readTPM returns the newest state and its number; 0: the volume is new.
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
	// The first half is written only after the second is whole.
	if number == 0 && len(bytes.Trim(all[:tpmHalf], "\x00")) > 0 {
		return nil, 0, status.Errorf(status.Corrupt, "its volume holds something else: restore that volume, or take it from the VM")
	}
	return state, number, nil
}

// tpmVolume is such a volume.
type tpmVolume interface {
	io.ReaderAt
	io.WriterAt
	Flush() error
}

// writeTPM makes state the newest, durably.
func writeTPM(dev tpmVolume, state []byte) error {
	has, number, err := readTPM(dev)
	if err != nil {
		return err
	}
	if bytes.Equal(has, state) {
		return dev.Flush() // the last attempt may have come this far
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

// onTPM does something with a TPM's volume, for tpmWait at most.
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
		return status.Errorf(status.Of(err), "what its TPM remembers: %w", err)
	}
	return nil
}

// loadTPM reads what a TPM remembers that is about to start.
func loadTPM(ctx context.Context, uri string) (state []byte, err error) {
	err = onTPM(ctx, uri, func(dev tpmVolume) (err error) {
		state, _, err = readTPM(dev)
		return err
	})
	return state, err
}

// keepTPM writes down each change of a machine's TPM, and returns when the machine has ended
// or the agent does. A machine that may not have its disks writes nothing.
func (a *Agent) keepTPM(e *vm) error {
	uri := ""
	for _, d := range e.m.Spec().Disks {
		if d.Kind == machine.TPM {
			uri = d.URI
		}
	}
	var kept []byte
	var failed error
	for last := uri == ""; !last; {
		select {
		case <-time.After(tpmEvery):
		case <-e.m.Done():
			last = true
		case <-a.ctx.Done():
			return failed // the next process goes on
		}
		if !e.served.Load() || e.m.Arriving() {
			continue
		}
		state, err := e.m.TPMState()
		if err == nil && len(state) > 0 && !bytes.Equal(state, kept) {
			if err = onTPM(a.ctx, uri, func(dev tpmVolume) error { return writeTPM(dev, state) }); err == nil {
				kept = state
			}
		}
		if err != nil && failed == nil {
			a.cfg.Log.Warn("a change of a VM's TPM is not kept yet", "vm", e.name, "err", err)
		}
		failed = err
	}
	return failed
}
