// This file has cairn's extension of the handshake, with which a client keeps its own binding.
//
// A client asks for InfoBinding with INFO or GO. When it connects again, it first sends what it got
// as the data of OptResume. Other servers ignore the former, and refuse the latter as unsupported.

package nbd

import (
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/status"
)

// The numbers of the extension, far from those that the protocol assigns.
const (
	OptResume   = uint32(0xca12_0001)
	InfoBinding = uint16(0xca12)
)

const bindingSize = 32

// AppendBinding appends a binding. A reader ignores what follows it.
//
//	0  u64 volume   8  i64 created   16  u32 history   20  u32 epoch   24  i64 recovered
func AppendBinding(out []byte, b ids.Binding) []byte {
	out = be.AppendUint64(be.AppendUint64(out, uint64(b.Volume)), uint64(b.CreatedUnixNs))
	out = be.AppendUint32(be.AppendUint32(out, b.History), uint32(b.Epoch))
	return be.AppendUint64(out, uint64(b.RecoveredUnixNs))
}

func parseBinding(b []byte) (ids.Binding, error) {
	if len(b) < bindingSize {
		return ids.Binding{}, status.Errorf(status.Invalid, "a binding has %d bytes instead of %d", len(b), bindingSize)
	}
	return ids.Binding{Volume: ids.VolumeID(be.Uint64(b)), CreatedUnixNs: int64(be.Uint64(b[8:])), History: be.Uint32(b[16:]),
		Epoch: ids.Epoch(be.Uint32(b[20:])), RecoveredUnixNs: int64(be.Uint64(b[24:]))}, nil
}

func (n *Negotiation) resume(data, out []byte) []byte {
	was, err := parseBinding(data)
	if err != nil {
		return refuseErr(out, OptResume, err)
	}
	n.KeepsBinding, n.Resumed = true, was
	return AppendReply(out, OptResume, RepAck, nil)
}
