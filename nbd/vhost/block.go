// This file implements the virtio block device: its features, its configuration and its requests.

package vhost

import (
	"time"

	"github.com/cairnstore/cairn/chunk/volume"
	"github.com/cairnstore/cairn/nbd"
)

// The feature bits. A running guest keeps those that it has accepted through restarts and live
// migrations, so a later release must offer them all.
//
// The guest cannot switch the write cache off (VIRTIO_BLK_F_CONFIG_WCE), because QEMU would not tell
// the next host process. It can still flush after each write.
const (
	featureSegMax      = 1 << 2
	featureReadOnly    = 1 << 5
	featureBlockSize   = 1 << 6
	featureFlush       = 1 << 9
	featureTopology    = 1 << 10
	featureQueues      = 1 << 12
	featureDiscard     = 1 << 13
	featureWriteZeroes = 1 << 14
	featureLogAll      = 1 << 26
	featureIndirect    = 1 << 28
	featureEventIdx    = 1 << 29
	featureProtocol    = 1 << 30
	featureVersion1    = 1 << 32

	features = featureSegMax | featureBlockSize | featureFlush | featureQueues | featureDiscard | featureWriteZeroes |
		featureLogAll | featureIndirect | featureEventIdx | featureProtocol | featureVersion1
)

const (
	sectorBytes  = 512
	serialBytes  = 20
	rangeSectors = 1<<22 - 1 // limit of a discard or write-zeroes request
)

// offered returns the features of the device, apart from featureReadOnly.
func (c *DeviceConfig) offered() uint64 {
	if c.PhysicalBlocks {
		return features | featureTopology
	}
	return features
}

// blockConfig returns the configuration space. Its values are those of QEMU's own virtio-blk device.
func (c *DeviceConfig) blockConfig(sizeBytes uint64) []byte {
	b := make([]byte, configMax)
	le.PutUint64(b, sizeBytes/sectorBytes) // capacity
	le.PutUint32(b[12:], ringMax-2)        // seg_max
	le.PutUint32(b[20:], sectorBytes)      // blk_size
	b[32] = 1                              // writeback
	le.PutUint16(b[34:], queuesMax)        // num_queues
	le.PutUint32(b[36:], rangeSectors)     // max_discard_sectors
	le.PutUint32(b[40:], 1)                // max_discard_seg
	le.PutUint32(b[44:], 1)                // discard_sector_alignment
	le.PutUint32(b[48:], rangeSectors)     // max_write_zeroes_sectors
	le.PutUint32(b[52:], 1)                // max_write_zeroes_seg
	b[56] = 1                              // write_zeroes_may_unmap
	if c.PhysicalBlocks {
		b[24] = 3 // physical_block_exp
	}
	return b
}

// A request consists of a readable header, its data, and one writable byte for its result:
//
//	header  0  u32 type     8  u64 sector
//	range   0  u64 sector   8  u32 sectors   12  u32 flags   (the data of discard and write-zeroes)
const (
	requestHeadBytes = 16
	rangeBytes       = 16

	typeRead        = 0
	typeWrite       = 1
	typeFlush       = 4
	typeGetID       = 8
	typeDiscard     = 11
	typeWriteZeroes = 13

	rangeUnmap = 1

	resultOK          = 0
	resultIOError     = 1
	resultUnsupported = 2
)

// request is one request of the guest, from the available ring to the used ring.
type request struct {
	head  uint16
	taken bool // it is not answered yet
	chain chain
	at    time.Duration // when it was taken

	command   uint16 // the NBD command that does the same; it names the request in statistics
	kind      volume.OpKind
	allocate  bool   // a zeroed range must stay allocated
	off, size uint64 // bytes of the volume
	done      uint64 // bytes of the completed pieces; ≤ size
	written   uint32 // bytes of data that the guest gets
	failures  int    // consecutive failed attempts

	op  *volume.Op  // reused for each piece
	buf *nbd.Buffer // the data of the piece that is in the volume
}

// disk is what a request is validated against.
type disk struct {
	sizeBytes uint64
	readOnly  bool
	serial    string
}

// decode validates the request in r.chain, which has a header and a result byte. It returns the
// result, unless the request must go to the volume.
func (r *request) decode(d disk, log dirtyLog) (result byte, forVolume bool) {
	var head [requestHeadBytes]byte
	r.chain.read(0, head[:])
	sector, in, out := le.Uint64(head[8:]), r.chain.writable-1, r.chain.readable-requestHeadBytes
	r.command, r.off, r.size, r.done, r.written, r.failures, r.allocate = nbd.CmdDisc, 0, 0, 0, 0, 0, false
	switch kind := le.Uint32(head[:]); kind {
	case typeRead:
		r.command, r.kind, r.size = nbd.CmdRead, volume.OpRead, in
	case typeWrite:
		r.command, r.kind, r.size = nbd.CmdWrite, volume.OpWrite, out
	case typeFlush:
		r.command, r.kind = nbd.CmdFlush, volume.OpFlush
		return resultOK, !d.readOnly
	case typeGetID:
		var id [serialBytes]byte
		copy(id[:], d.serial)
		r.written = uint32(min(in, serialBytes))
		r.chain.write(0, id[:r.written], log)
		return resultOK, false
	case typeDiscard, typeWriteZeroes:
		if sector, result = r.decodeRange(kind, out); result != resultOK {
			return result, false
		}
	default:
		return resultUnsupported, false
	}
	r.off = sector * sectorBytes
	if sector > d.sizeBytes/sectorBytes || r.size > d.sizeBytes-r.off || r.size%sectorBytes != 0 || d.readOnly && r.kind != volume.OpRead {
		return resultIOError, false
	}
	return resultOK, r.size > 0
}

// decodeRange reads the range of a discard or write-zeroes request that has dataBytes of data.
func (r *request) decodeRange(kind uint32, dataBytes uint64) (sector uint64, result byte) {
	if dataBytes != rangeBytes {
		return 0, resultUnsupported
	}
	var b [rangeBytes]byte
	r.chain.read(requestHeadBytes, b[:])
	sectors, flags := le.Uint32(b[8:]), le.Uint32(b[12:])
	switch {
	case kind == typeDiscard && flags == 0:
		r.command, r.kind = nbd.CmdTrim, volume.OpTrim
	case kind == typeWriteZeroes && flags&^rangeUnmap == 0:
		r.command, r.kind, r.allocate = nbd.CmdWriteZeroes, volume.OpZero, flags == 0
	default:
		return 0, resultUnsupported
	}
	if sectors > rangeSectors {
		return 0, resultIOError
	}
	r.size = uint64(sectors) * sectorBytes
	return le.Uint64(b[:]), resultOK
}

// nextBytes returns the size of the next piece's data.
func (r *request) nextBytes() int {
	if r.kind != volume.OpRead && r.kind != volume.OpWrite {
		return 0
	}
	if left := r.size - r.done; left <= pieceBytes {
		return int(left)
	}
	return int(pieceBytes - (r.off+r.done)%pieceBytes)
}

// nextOp prepares the operation for the next piece. The volume never sees the guest's memory: the
// guest could change a write after its checksum was computed, or watch a read being decrypted.
func (r *request) nextOp(user volume.Completer, fua bool) *volume.Op {
	if r.op == nil {
		r.op = new(volume.Op)
	}
	*r.op = volume.Op{Kind: r.kind, Allocate: r.allocate, Off: r.off + r.done, Len: r.size, FUA: fua && r.kind != volume.OpRead, User: user}
	if n := r.nextBytes(); n > 0 {
		r.buf = nbd.GetBuffer(n)
		r.op.Len, r.op.Data = uint64(n), r.buf.Bytes[:n]
	}
	if r.kind == volume.OpWrite {
		r.chain.read(requestHeadBytes+r.done, r.op.Data)
	}
	return r.op
}

// pieceDone takes the result of a successful operation, and reports whether it was the last.
func (r *request) pieceDone(log dirtyLog) (last bool) {
	if r.buf == nil {
		return true
	}
	data := r.buf.Bytes[:r.nextBytes()]
	if r.kind == volume.OpRead {
		r.chain.write(r.done, data, log)
		r.written += uint32(len(data))
	}
	r.buf.Put()
	r.buf, r.done = nil, r.done+uint64(len(data))
	return r.done == r.size
}

// abandonOp leaves an operation and its data to the garbage collector. An engine whose epoch has
// ended fails operations whose data a replica's sender may still be reading.
func (r *request) abandonOp() { r.op, r.buf = nil, nil }
