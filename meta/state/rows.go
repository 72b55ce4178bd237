package state

import (
	"bytes"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/cairnstore/cairn/proto/pb"
)

// Looker is a KV that can show pairs without a copy for whoever looks at many.
type Looker interface {
	// Look is Scan, but key and val are valid only until fn returns.
	Look(prefix, from []byte, fn func(key, val []byte) bool)
}

// Rows is a run of rows for one field of a pb.QueryReply, taken from the state piece
// by piece: a table may have many more than fit into memory, or into one message.
type Rows struct {
	prefix   []byte
	field    protowire.Number
	keep     func(row []byte) bool          // nil: all
	complete func(kv KV, row []byte) []byte // adds what only answers have; nil: nothing
	origin   *pb.OriginState                // the rows are its chunks; nil: they stand by themselves
	tenant   string                         // only its volumes and VMs; "": all

	assess func(KV, *pb.Volume) *pb.VolumeHealth // adds to each row of a volume; nil: nothing

	from []byte // where the next piece begins; nil: at the beginning

	runs bool // chunks that are laid out alike come together
	run  run
}

// run is a pb.ChunkRun that may go on.
type run struct {
	first     []byte // its encoded chunk; nil: none has begun
	rest      []byte // of first, after index and id
	index, id uint64 // of the last
	count     uint64
}

// Numbers of fields in pb.QueryReply, and of the chunks in pb.OriginState.
const (
	rowVolumes, rowChunks, rowVMs, rowOrigins = 4, 5, 7, 61
	rowRuns                                   = 161
	originChunks                              = 4
)

// rowsLooked bounds the rows looked at for one piece, of which little may be left: the
// caller hears that it goes on, and may have given up.
const rowsLooked = 16_384

// VolumeRows are the volumes that are there, or else the deleted ones; holder "": of
// any host.
func VolumeRows(deleted bool, holder string) *Rows {
	var v *pb.Volume // of the row that was looked at last
	return &Rows{prefix: key(tVolume), field: rowVolumes, keep: func(row []byte) bool {
		v = &pb.Volume{}
		decode(row, v)
		return v.DeletedUnixNs > 0 == deleted && (holder == "" || v.HolderHost == holder)
	}, complete: func(kv KV, row []byte) []byte {
		if v.Origin == nil {
			return row
		}
		return encode(WithOriginKeys(kv, v))
	}}
}

// ChunkRows are a volume's chunk map, by index.
func ChunkRows(volume uint64) *Rows {
	return &Rows{prefix: key(tChunk, volume), field: rowChunks}
}

// RunRows are a volume's chunk map by index, as pb.ChunkRun.
func RunRows(volume uint64) *Rows {
	return &Rows{prefix: key(tChunk, volume), field: rowRuns, runs: true}
}

// add appends a run that ends before this chunk; the chunk goes on with it, or begins
// another one.
func (r *run) add(out, row []byte) []byte {
	rest, at := row, [3]uint64{}
	for len(rest) > 0 { // index and id come first, and are left out when they are 0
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

// end appends the run that has begun.
func (r *run) end(out []byte) []byte {
	if r.first == nil {
		return out
	}
	b := protowire.AppendBytes(protowire.AppendTag(nil, 1, protowire.BytesType), r.first)
	b = protowire.AppendVarint(protowire.AppendTag(b, 2, protowire.VarintType), r.count)
	r.first = nil
	return protowire.AppendBytes(protowire.AppendTag(out, rowRuns, protowire.BytesType), b)
}

// VMRows are all VMs, by name.
func VMRows() *Rows { return &Rows{prefix: key(tVM), field: rowVMs} }

// OriginRows are what a clone reads through, nearest first, with the chunk maps.
func OriginRows(kv KV, v *pb.Volume) (out []*Rows) {
	for _, o := range ancestors(kv, v) {
		out = append(out, &Rows{prefix: key(tChunk, o.VolumeId), field: rowOrigins,
			origin: &pb.OriginState{Volume: VolumeByID(kv, o.VolumeId), Layer: o.Layer, SizeBytes: o.SizeBytes}})
	}
	return out
}

// Next appends the next piece to out, an encoded pb.QueryReply, which may become one
// row longer than most bytes. more: there is another piece. An origin that came in
// more than one has its volume in the first only.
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
		} else if row == nil { // not theirs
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
