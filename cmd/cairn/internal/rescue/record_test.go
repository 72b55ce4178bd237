package rescue

import (
	"bytes"
	"compress/gzip"
	"errors"
	"io"
	"math/rand/v2"
	"os"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/chunk/disk"
	"github.com/cairnstore/cairn/chunk/store"
	"github.com/cairnstore/cairn/proto/pb"
)

// The fixture is store a of a site after its snapshot.
func TestRecordFixture(t *testing.T) {
	s := newSite(t)
	s.snapshot()
	packed, err := os.ReadFile("testdata/store-with-record.gz")
	s.must(err)
	z, err := gzip.NewReader(bytes.NewReader(packed))
	s.must(err)
	b, err := io.ReadAll(z)
	d := disk.NewMem(int64(len(b)))
	s.must(errors.Join(err, disk.WriteAt(d, b, 0)))
	stores, err := Open([]Disk{{d, "fixture"}})
	s.must(err)
	r := stores.volumes[1]
	if !proto.Equal(r.Volume, s.v) || len(r.Chunks()) != 2 || r.Cluster != "one" || r.Watched != 4 || r.Time.Unix() != 1e9-4 || r.Highest.String() != "1.2" {
		t.Errorf("%+v", r.Record)
	}
}

func TestRecordOmitsAChunkMapThatIsTooLarge(t *testing.T) {
	for chunks, kept := range map[int]int{50_000: 50_000, 100_000: 0} {
		r := Record{Volume: &pb.Volume{ChunkBytes: 1 << 20}, Time: time.Now()}
		for i, id := range rand.New(rand.NewPCG(1, 1)).Perm(chunks) {
			r.Runs = append(r.Runs, &pb.ChunkRun{First: &pb.Chunk{Index: uint32(i), Id: uint64(id), Stores: [][]byte{storeID(rune(id % 9))}}, Count: 1})
		}
		b, err := r.Encode()
		if err != nil || len(b) > store.MaxVolumeRecord {
			t.Fatalf("%d chunks take %d bytes: %v", chunks, len(b), err)
		}
		if got, err := Decode(b); err != nil || !slices.EqualFunc(got.Runs, r.Runs[:kept], func(a, b *pb.ChunkRun) bool { return proto.Equal(a, b) }) {
			t.Errorf("of %d chunks, %d should be kept: %v", chunks, kept, err)
		}
	}
}

// The input is tried as a record, and as the content of one.
func FuzzRecord(f *testing.F) {
	f.Fuzz(func(t *testing.T, input []byte) {
		packed := bytes.NewBuffer([]byte{recordVersion})
		w, _ := gzip.NewWriterLevel(packed, gzip.NoCompression)
		if _, err := w.Write(input); errors.Join(err, w.Close()) != nil {
			t.Fatal(err)
		}
		for _, b := range [][]byte{input, packed.Bytes()} {
			r, err := Decode(b)
			if err != nil {
				continue
			}
			if b, err = r.Encode(); err != nil {
				t.Fatal(err)
			}
			if again, err := Decode(b); err != nil || !proto.Equal(again.Volume, r.Volume) || again.compare(r) != 0 || len(r.Chunks()) > maxChunks {
				t.Fatalf("%+v becomes %+v: %v", r, again, err)
			}
		}
	})
}

func TestRecordKeepsTheSnapshotOfARollbackHidden(t *testing.T) {
	got := Essentials(&pb.Volume{Layers: []*pb.Layer{{Owner: "rollback"}, {Owner: "task:1"}}}).Layers
	if got[0].Owner != "rollback" || got[1].Owner != "" {
		t.Error(got)
	}
}

func TestRecordHasTheHoldsOfUsers(t *testing.T) {
	if got := Essentials(&pb.Volume{Layers: []*pb.Layer{{Holds: []string{"task:1", "audit"}}}}).Layers[0].Holds; len(got) != 1 || got[0] != "audit" {
		t.Error(got)
	}
}

func TestRecordSaysThatAMemberIsLate(t *testing.T) {
	v := &pb.Volume{Members: []*pb.Member{{Late: &pb.LateReplica{Diverged: 7}}}}
	if got := Essentials(v); !proto.Equal(got, v) {
		t.Errorf("the record is %v", got)
	}
}
