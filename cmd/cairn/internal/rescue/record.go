// This file defines the volume record, which hosts keep in their stores.

package rescue

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"encoding/binary"
	"errors"
	"io"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// A record is the byte recordVersion and a gzip stream, which has a checksum. The stream holds the Unix time
// and Highest, in 8 bytes each and little endian, and then a pb.QueryReply with the other fields. The index and ID of
// each run are relative to those of the run before, which compresses better.
const (
	recordVersion = 1
	recordFixed   = 16
	maxUnpacked   = 64 << 20
	maxChunks     = 1 << 21 // in a record's chunk map
)

// Record is what the metadata said about a volume at one moment.
type Record struct {
	Cluster string // its random ID
	Volume  *pb.Volume
	Runs    []*pb.ChunkRun // the chunk map; left out if it is too large
	Moment  *pb.Moment     // at which the metadata said so; nil before state version 9

	// What the host knew before it asked.
	Time    time.Time
	Watched uint64      // revision of the metadata; Volume is at least as new
	Highest ids.Version // in its stores, so later writes have higher versions
}

// Essentials returns the part of a volume's row that belongs in a record.
func Essentials(v *pb.Volume) *pb.Volume {
	out := &pb.Volume{Id: v.Id, Name: v.Name, Tenant: v.Tenant, SizeBytes: v.SizeBytes, ChunkBytes: v.ChunkBytes, ChunkCount: v.ChunkCount,
		Replicas: v.Replicas, Epoch: v.Epoch, Revision: v.Revision, DeletedUnixNs: v.DeletedUnixNs, ShrunkFrom: v.ShrunkFrom, CutUpto: v.CutUpto,
		Top: v.Top, LastLayer: v.LastLayer, Origin: v.Origin, WrappedBy: v.WrappedBy, Owner: v.Owner, Unfinished: v.Unfinished,
		CreatedUnixNs: v.CreatedUnixNs, Domain: v.Domain, Thick: v.Thick, Tags: v.Tags, WasPlain: v.WasPlain, Parting: v.Parting, UndoUnixNs: v.UndoUnixNs, History: v.History,
		SharedWith: v.SharedWith, Uncompressed: v.Uncompressed}
	if v.Recovered != nil {
		out.Recovered = &pb.Recovered{}
	}
	for _, m := range v.Members {
		out.Members = append(out.Members, &pb.Member{Store: m.Store, Host: m.Host, Incarnation: m.Incarnation, InSync: m.InSync, Floor: m.Floor, Older: m.Older, Mark: m.Mark, Late: m.Late})
	}
	for _, l := range v.Layers {
		out.Layers = append(out.Layers, &pb.Layer{Id: l.Id, HasParent: l.HasParent, Parent: l.Parent, State: l.State, Name: l.Name, SizeBytes: l.SizeBytes,
			CreatedUnixNs: l.CreatedUnixNs, OverCut: l.OverCut, Holds: slices.DeleteFunc(slices.Clone(l.Holds), func(h string) bool { return !state.IsUsersHold(h) })})
		if l.Owner == state.OwnerRollback { // otherwise it would come back as a user's
			out.Layers[len(out.Layers)-1].Owner = l.Owner
		}
	}
	return out
}

// packers saves the megabyte that a new gzip.Writer allocates. At the default level, a fifth fewer chunks would fit.
var packers = sync.Pool{New: func() any {
	w, _ := gzip.NewWriterLevel(nil, 8) // the level is valid
	return w
}}

// Encode returns the stored form of a record.
func (r Record) Encode() ([]byte, error) {
	body := binary.LittleEndian.AppendUint64(nil, uint64(r.Time.Unix()))
	body = binary.LittleEndian.AppendUint64(body, uint64(r.Highest))
	body, err := proto.MarshalOptions{}.MarshalAppend(body, &pb.QueryReply{ClusterUuid: r.Cluster, Volumes: []*pb.Volume{r.Volume}, Runs: relative(r.Runs), Revision: r.Watched, Moment: r.Moment})
	if err != nil {
		return nil, err
	}
	out, w := bytes.NewBuffer([]byte{recordVersion}), packers.Get().(*gzip.Writer)
	defer packers.Put(w)
	w.Reset(out)
	_, err = w.Write(body)
	err = errors.Join(err, w.Close())
	if r.Runs != nil && (out.Len() > store.MaxVolumeRecord || len(body) > maxUnpacked || r.Volume.ChunkCount > maxChunks) {
		r.Runs = nil
		return r.Encode()
	}
	return out.Bytes(), err
}

func relative(runs []*pb.ChunkRun) (out []*pb.ChunkRun) {
	last := &pb.Chunk{}
	for _, r := range runs {
		out = append(out, &pb.ChunkRun{First: &pb.Chunk{Index: r.First.Index - last.Index, Id: r.First.Id - last.Id, Stores: r.First.Stores}, Count: r.Count})
		last = r.First
	}
	return out
}

var errDamagedRecord = status.Errorf(status.Corrupt, "it is damaged")

// Decode reverses Encode.
func Decode(b []byte) (*Record, error) {
	if len(b) == 0 || b[0] < recordVersion {
		return nil, errDamagedRecord
	}
	if b[0] > recordVersion {
		return nil, status.Errorf(status.Unsupported, "it has format %d, which needs a newer version of cairn", b[0])
	}
	z, err := gzip.NewReader(bytes.NewReader(b[1:]))
	if err != nil {
		return nil, errDamagedRecord
	}
	body, err := io.ReadAll(io.LimitReader(z, maxUnpacked+1))
	rep := &pb.QueryReply{}
	if err != nil || len(body) < recordFixed || len(body) > maxUnpacked || proto.Unmarshal(body[recordFixed:], rep) != nil || len(rep.Volumes) != 1 {
		return nil, errDamagedRecord
	}
	r := &Record{Cluster: rep.ClusterUuid, Volume: rep.Volumes[0], Runs: rep.Runs, Watched: rep.Revision, Moment: rep.Moment,
		Time: time.Unix(int64(binary.LittleEndian.Uint64(body)), 0).UTC(), Highest: ids.Version(binary.LittleEndian.Uint64(body[8:]))}
	if !r.valid() {
		return nil, errDamagedRecord
	}
	for i := 1; i < len(r.Runs); i++ {
		c, last := r.Runs[i].First, r.Runs[i-1].First
		c.Index, c.Id = c.Index+last.Index, c.Id+last.Id
	}
	return r, nil
}

func (r *Record) valid() bool {
	v, chunks := r.Volume, uint64(0)
	for _, run := range r.Runs {
		if chunks += uint64(run.Count); run.First == nil || chunks > maxChunks {
			return false
		}
	}
	badSize := func(n uint64) bool { return n%ids.BlockSize != 0 || n/v.ChunkBytes >= uint64(ids.HeaderChunk) }
	return v.ChunkBytes > 0 && v.ChunkBytes <= 1<<30 && !badSize(v.ChunkBytes) && !badSize(v.SizeBytes) && !badSize(v.Origin.GetSizeBytes()) &&
		!slices.ContainsFunc(v.Layers, func(l *pb.Layer) bool { return l.HasParent && l.Parent >= l.Id || badSize(l.SizeBytes) }) &&
		!slices.ContainsFunc(v.Members, func(m *pb.Member) bool { return len(m.Store) != len(ids.StoreID{}) })
}

// compare orders the records of a volume by age, without relying on clocks.
func (r *Record) compare(o *Record) int {
	a, b := r.Volume, o.Volume
	return cmp.Or(cmp.Compare(a.Revision, b.Revision), cmp.Compare(a.Epoch, b.Epoch), cmp.Compare(a.LastLayer, b.LastLayer),
		cmp.Compare(a.SizeBytes, b.SizeBytes), // within one revision the size only grows
		cmp.Compare(a.ChunkCount, b.ChunkCount), cmp.Compare(r.Watched, o.Watched))
}

// Chunks returns the chunk map.
func (r *Record) Chunks() (all []*pb.Chunk) {
	for _, run := range r.Runs {
		for i := range run.Count {
			all = append(all, &pb.Chunk{Index: run.First.Index + i, Id: run.First.Id + uint64(i), Stores: run.First.Stores})
		}
	}
	return all
}
