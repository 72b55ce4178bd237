// This file reports a volume's chunk map and its most active chunks.

package volumeops

import (
	"context"
	"fmt"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// Chunk is an entry of `cairn volume map -o json`.
type Chunk struct {
	_ struct{} `doc:"an allocated range of a volume"`

	Offset uint64      `json:"offset" doc:"offset in the volume, in bytes"`
	Length uint64      `json:"length" doc:"length in bytes"`
	Chunk  uint64      `json:"chunk" doc:"ID of the chunk"`
	State  string      `json:"state" doc:"live, allocated if no write was acknowledged yet, or keys for the encryption header"`
	Copies []ChunkCopy `json:"copies" doc:"its replicas"`
}

// ChunkCopy is one replica of a chunk.
type ChunkCopy struct {
	_ struct{} `doc:"a replica of a chunk"`

	Host     string `json:"host" doc:"name of the host"`
	Store    string `json:"store" doc:"ID of the store"`
	InSync   bool   `json:"inSync" doc:"whether the replica has all acknowledged writes"`
	Filling  bool   `json:"filling" doc:"whether it is still being built"` // still being built, so not yet counted as a replica
	Replaces string `json:"replaces,omitempty" doc:"the store that it will replace"`
}

// EachChunk calls take once for each chunk of a volume, in order of offset.
func (s VolumeService) EachChunk(ctx context.Context, name string, take func(Chunk) error) error {
	var v *pb.Volume
	members := map[string]*pb.Member{}
	next := uint64(0)
	return s.EachPage(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Volume{Volume: name}, WithChunks: true}, func(part *pb.QueryReply) error {
		if len(part.Volumes) > 0 {
			v = part.Volumes[0]
			for _, m := range v.Members {
				members[string(m.Store)] = m
			}
		}
		for _, c := range part.Chunks {
			if uint64(c.Index) < next {
				continue
			}
			next = uint64(c.Index) + 1
			if err := take(viewChunk(v, members, c)); err != nil {
				return err
			}
		}
		return nil
	})
}

func viewChunk(v *pb.Volume, members map[string]*pb.Member, c *pb.Chunk) Chunk {
	off, state := uint64(c.Index)*v.ChunkBytes, "live"
	if c.Index == uint32(ids.HeaderChunk) { // the header of an encrypted volume
		off, state = v.SizeBytes, "keys"
	}
	if c.State == pb.ChunkState_CHUNK_STATE_ALLOCATED {
		state = "allocated"
	}
	w := Chunk{Offset: off, Length: min(v.ChunkBytes, v.SizeBytes-min(off, v.SizeBytes)), Chunk: c.Id, State: state, Copies: []ChunkCopy{}}
	for _, store := range c.Stores {
		m := members[string(store)]
		w.Copies = append(w.Copies, ChunkCopy{Host: m.GetHost(), Store: shortStore(store), InSync: m.GetInSync()})
	}
	for _, f := range c.Filling {
		made := ChunkCopy{Host: members[string(f.Store)].GetHost(), Store: shortStore(f.Store), Filling: true}
		if len(f.Replaces) > 0 {
			made.Replaces = shortStore(f.Replaces)
		}
		w.Copies = append(w.Copies, made)
	}
	return w
}

func shortStore(b []byte) string {
	id, err := ids.StoreIDFromBytes(b)
	if err != nil {
		return "?"
	}
	return id.Short()
}

// Heat is the output of `cairn top --chunks -o json`.
type Heat struct {
	_ struct{} `doc:"the most active chunks"`

	Known   bool        `json:"known" doc:"always true"`
	Volumes []HotVolume `json:"volumes" doc:"the volumes, most active first"`
}

// HotVolume lists a volume's most active chunks, in order of offset.
type HotVolume struct {
	_ struct{} `doc:"the active chunks of a volume"`

	Volume     string     `json:"volume" doc:"name of the volume"`
	SizeBytes  uint64     `json:"sizeBytes" doc:"size in bytes"`
	ChunkBytes uint64     `json:"chunkBytes" doc:"size of a chunk"`
	Chunks     []HotChunk `json:"chunks" doc:"the chunks, most active first"`
}

// HotChunk holds a chunk's I/O counters, which decay with a half-life of ten minutes.
type HotChunk struct {
	_ struct{} `doc:"the activity of a chunk, with a half-life of ten minutes"`

	Offset  uint64 `json:"offset" doc:"offset in the volume, in bytes"`
	Read    uint64 `json:"readBytes" doc:"bytes read"`
	Written uint64 `json:"writtenBytes" doc:"bytes written"`
}

// Heat returns the most active chunks of one volume, or of the most active volumes if volume is
// empty.
func (s VolumeService) Heat(ctx context.Context, volume string) (*Heat, error) {
	q := &pb.PlaceQuestion{Heat: true}
	if volume != "" {
		v, err := s.Meta.Volume(ctx, volume)
		if err != nil {
			return nil, err
		}
		q.HeatOf = v.Id
	}
	ans, err := s.AskScheduler(ctx, q)
	if err != nil {
		return nil, err
	}
	out := &Heat{Known: true, Volumes: []HotVolume{}}
	for _, h := range ans.Heat {
		v, err := s.Meta.Volume(ctx, fmt.Sprintf("id:%d", h.VolumeId))
		if status.Of(err) == status.NotFound { // deleted in the meantime
			continue
		}
		if err != nil {
			return nil, err
		}
		w := HotVolume{Volume: v.Name, SizeBytes: v.SizeBytes, ChunkBytes: v.ChunkBytes, Chunks: []HotChunk{}}
		for _, c := range h.Chunks {
			w.Chunks = append(w.Chunks, HotChunk{Offset: uint64(c.Index) * v.ChunkBytes, Read: uint64(c.Read), Written: uint64(c.Write)})
		}
		out.Volumes = append(out.Volumes, w)
	}
	return out, nil
}
