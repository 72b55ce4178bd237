// This file streams large tables into query replies, one page at a time.

package state

import (
	"bytes"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/cairnstore/cairn/proto/pb"
)

// Looker is a KV that can scan without copying, for large scans.
type Looker interface {
	// Look is like Scan, but key and val are valid only until fn returns.
	Look(prefix, from []byte, fn func(key, val []byte) bool)
}

// Rows is a cursor over the rows for one field of a pb.QueryReply. It reads the state in pages,
// because a table may not fit into memory or into one message.
type Rows struct {
	prefix   []byte
	field    protowire.Number
	keep     func(row []byte) bool          // filter; nil keeps all rows
	complete func(kv KV, row []byte) []byte // adds fields that exist only in replies; may be nil
	origin   *pb.OriginState                // if set, the rows are this ancestor's chunks
	tenant   string                         // if set, only this tenant's volumes and VMs

	assess func(KV, *pb.Volume) *pb.VolumeHealth // adds the health to each volume row; may be nil

	from []byte // key at which the next page begins; nil at the start

	runs bool // merge consecutive chunks with the same layout
	run  run
}

// run is a pb.ChunkRun under construction.
type run struct {
	first     []byte // the encoded first chunk; nil if no run has begun
	rest      []byte // the bytes of first after its index and id
	index, id uint64 // of the last chunk
	count     uint64
}

// Field numbers in pb.QueryReply, and of the chunks in pb.OriginState.
const (
	rowVolumes, rowChunks, rowVMs, rowOrigins = 4, 5, 7, 61
	rowRuns, rowTasks                         = 161, 800
	originChunks                              = 4
)

// rowsLooked limits the rows scanned for one page, even if the filter keeps few of them. This lets
// the caller see progress, and the server notice a caller that has given up.
const rowsLooked = 16_384

// VolumeRows returns a cursor over the live volumes, or over the deleted ones. If holder is not "",
// it keeps only the volumes attached on that host.
func VolumeRows(deleted bool, holder string) *Rows {
	var v *pb.Volume // the most recently decoded row
	return &Rows{prefix: key(tVolume), field: rowVolumes, keep: func(row []byte) bool {
		v = &pb.Volume{}
		decode(row, v)
		return v.DeletedUnixNs > 0 == deleted && (holder == "" || v.HolderHost == holder)
	}, complete: func(kv KV, row []byte) []byte {
		if v.Origin == nil && v.Recovered == nil {
			return row
		}
		return encode(WithOriginKeys(kv, v))
	}}
}

// ChunkRows returns a cursor over a volume's chunk map, ordered by index.
func ChunkRows(volume uint64) *Rows {
	return &Rows{prefix: key(tChunk, volume), field: rowChunks}
}

// RunRows is like ChunkRows but encodes the chunks as pb.ChunkRun.
func RunRows(volume uint64) *Rows {
	return &Rows{prefix: key(tChunk, volume), field: rowRuns, runs: true}
}

// add extends the current run by a chunk. If the chunk does not continue the run, add appends the
// run to out and begins a new one.
func (r *run) add(out, row []byte) []byte {
	rest, at := row, [3]uint64{}
	for len(rest) > 0 { // index and id come first, and are omitted when they are 0
		num, typ, n := protowire.ConsumeTag(rest)
		if n < 0 || num > 2 || typ != protowire.VarintType {
			break
		}
		v, m := protowire.ConsumeVarint(rest[n:])
		at[num], rest = v, rest[n+m:]
	}
	if r.first != nil && at[1] == r.index+1 && at[2] == r.id+1 && bytes.Equal(rest, r.rest) {
		r.index, r.id = at[1], at[2]
		r.count++
		return out
	}
	out = r.end(out)
	r.first = bytes.Clone(row)
	r.rest, r.index, r.id, r.count = r.first[len(row)-len(rest):], at[1], at[2], 1
	return out
}

// end appends the current run, if any, to out.
func (r *run) end(out []byte) []byte {
	if r.first == nil {
		return out
	}
	b := protowire.AppendBytes(protowire.AppendTag(nil, 1, protowire.BytesType), r.first)
	b = protowire.AppendVarint(protowire.AppendTag(b, 2, protowire.VarintType), r.count)
	r.first = nil
	return protowire.AppendBytes(protowire.AppendTag(out, rowRuns, protowire.BytesType), b)
}

// VMRows returns a cursor over all VMs, ordered by name.
func VMRows() *Rows { return &Rows{prefix: key(tVM), field: rowVMs} }

// OriginRows returns cursors over the chunk maps of a clone's ancestors, nearest first.
func OriginRows(kv KV, v *pb.Volume) (out []*Rows) {
	for _, o := range ancestors(kv, v) {
		out = append(out, &Rows{prefix: key(tChunk, o.VolumeId), field: rowOrigins,
			origin: &pb.OriginState{Volume: VolumeByID(kv, o.VolumeId), Layer: o.Layer, SizeBytes: o.SizeBytes}})
	}
	return out
}

// Next appends the next page to out, an encoded pb.QueryReply, which may exceed most bytes by one
// row. more reports whether another page follows. If an ancestor spans several pages, only the
// first has its volume.
func (r *Rows) Next(kv KV, out []byte, most int) (_ []byte, more bool) {
	into, field := out, r.field
	if r.origin != nil {
		into, field = nil, originChunks
		if r.from == nil {
			into = encode(r.origin)
		}
		most -= len(out)
	}
	looked, scan := 0, kv.Scan
	if l, ok := kv.(Looker); ok {
		scan = l.Look
	}
	scan(r.prefix, r.from, func(k, row []byte) bool {
		if looked == rowsLooked || looked > 0 && len(into) >= most {
			r.from, more = append([]byte(nil), k...), true
			return false
		}
		looked++
		if r.tenant != "" {
			row = theirRow(r.tenant, r.field, row)
		}
		if r.runs {
			into = r.run.add(into, row)
		} else if row == nil { // another tenant's row
		} else if r.keep == nil || r.keep(row) {
			if r.complete != nil {
				row = r.complete(kv, row)
			}
			into = protowire.AppendBytes(protowire.AppendTag(into, field, protowire.BytesType), r.assessed(kv, row))
		}
		return true
	})
	into = r.run.end(into)
	if r.origin != nil {
		into = protowire.AppendBytes(protowire.AppendTag(out, r.field, protowire.BytesType), into)
	}
	return into, more
}
