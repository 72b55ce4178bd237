package server

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/meta/client"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// longAnswers is a node with a small message size limit, and a volume v with many chunks.
type longAnswers struct {
	t   *testing.T
	ctx context.Context
	s   *Server
	c   *client.Client
	v   *pb.Volume
}

const longChunks = 1000 // per allocation

// ofV returns a query for volume v with its chunks.
func ofV() *pb.QueryRequest {
	return &pb.QueryRequest{Q: &pb.QueryRequest_Volume{Volume: "v"}, WithChunks: true}
}

func (l *longAnswers) do(c *pb.Command) *pb.Result {
	l.t.Helper()
	return must(l.t, l.ctx, l.c, c)
}

func (l *longAnswers) create(name string) {
	l.t.Helper()
	l.do(&pb.Command{Op: &pb.Command_CreateVolume{CreateVolume: &pb.CreateVolume{Name: name, SizeBytes: 2 * longChunks << 20, ChunkBytes: 1 << 20, Replicas: 1}}})
}

func (l *longAnswers) allocate(first uint32) {
	l.t.Helper()
	op := &pb.Allocate{VolumeId: l.v.Id, Epoch: l.v.Epoch, Revision: l.v.Revision}
	for i := range uint32(longChunks) {
		op.Indices = append(op.Indices, first+i)
	}
	l.v = allocate(l.t, l.ctx, l.c, 1, op).Volume
}

func (l *longAnswers) ask(q *pb.QueryRequest) *pb.QueryReply {
	l.t.Helper()
	rep, err := l.c.Query(l.ctx, q)
	if err != nil {
		l.t.Fatalf("%v: %v", q, err)
	}
	return rep
}

// A reply that far exceeds the message size limit arrives complete and consistent, for every query
// that can have one.
func TestLargeRepliesAreStreamed(t *testing.T) {
	s, err := solo(t, t.TempDir(), func(c *Config) { c.reply, c.part = 8<<10, 1<<10 })
	if err != nil {
		t.Fatal(err)
	}
	l := &longAnswers{t: t, ctx: context.Background(), s: s, c: soloClient(t, s)}
	hostUp(t, l.ctx, l.c, 1)
	l.create("v")
	l.v = l.do(&pb.Command{Op: &pb.Command_Attach{Attach: attach("v", "host-1", "one")}}).Volume
	l.allocate(0)
	l.wholeRepliesAreLimited()
	l.chunksAreOfOneMoment()
	l.handOverHasAllChunks()
	l.originsAreWhole()
	l.listsAreWhole()
}

// wholeRepliesAreLimited checks that a call that does not accept Parts gets an error for a long reply.
func (l *longAnswers) wholeRepliesAreLimited() {
	t, ctx := l.t, l.ctx
	conn, err := grpc.NewClient("passthrough:///"+l.s.cfg.Peers[0].APIAddr, grpc.WithNoProxy(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := conn.Close(); err != nil {
			t.Error(err)
		}
	}()
	api := pb.NewMetaClient(conn)
	if rep, err := api.Query(ctx, ofV()); err != nil || status.Kind(rep.Status) != status.TooBig || !strings.Contains(rep.Detail, "exceeds") {
		t.Errorf("a map in one message: %v %v", rep, err)
	}
	if rep, err := api.Query(ctx, &pb.QueryRequest{Q: &pb.QueryRequest_Volumes{Volumes: true}}); err != nil || rep.Status != 0 || len(rep.Volumes) != 1 {
		t.Errorf("a short answer in one message: %v %v", rep, err)
	}
}

// chunksAreOfOneMoment checks that chunks allocated during the read are not in the reply.
func (l *longAnswers) chunksAreOfOneMoment() {
	n := 0
	if err := l.c.Each(l.ctx, ofV(), func(part *pb.QueryReply, first bool) error {
		if first && n == 0 {
			l.allocate(longChunks)
		}
		n += len(part.Chunks)
		if size := proto.Size(part); size > 2<<10 {
			return fmt.Errorf("a part of %d bytes", size)
		}
		return nil
	}); err != nil || n != longChunks {
		l.t.Errorf("%d chunks of %d, those of the time of the question: %v", n, longChunks, err)
	}
	enough := errors.New("enough")
	if err := l.c.Each(l.ctx, ofV(), func(*pb.QueryReply, bool) error { return enough }); !errors.Is(err, enough) {
		l.t.Errorf("the reader's own error came back as %v", err)
	}
}

func (l *longAnswers) handOverHasAllChunks() {
	v := l.do(&pb.Command{Op: &pb.Command_Attach{Attach: attach("v", "host-1", "one")}}).Volume
	res := l.do(&pb.Command{Op: &pb.Command_HandOver{HandOver: &pb.HandOver{VolumeId: v.Id, Epoch: v.Epoch, Host: "host-1", Session: "two"}}})
	if res.Volume.Epoch != v.Epoch+1 || len(res.Chunks) != 2*longChunks {
		l.t.Errorf("a hand-over answers epoch %d, %d chunks", res.Volume.Epoch, len(res.Chunks))
	}
	l.do(&pb.Command{Op: &pb.Command_Detach{Detach: &pb.Detach{VolumeId: v.Id, Epoch: v.Epoch + 1}}})
}

// clone snapshots a volume and clones the snapshot.
func (l *longAnswers) clone(volume, clone string) {
	l.t.Helper()
	v := l.do(&pb.Command{Op: &pb.Command_Attach{Attach: attach(volume, "host-1", "one")}}).Volume
	l.do(&pb.Command{Op: &pb.Command_PrepareSnapshot{PrepareSnapshot: &pb.PrepareSnapshot{VolumeId: v.Id, Epoch: v.Epoch, Current: v.Top}}})
	l.do(&pb.Command{Op: &pb.Command_NameSnapshots{NameSnapshots: &pb.NameSnapshots{Name: "s", Cuts: []*pb.Cut{{VolumeId: v.Id, Layer: v.Top, SizeBytes: v.SizeBytes}}}}})
	l.do(&pb.Command{Op: &pb.Command_Detach{Detach: &pb.Detach{VolumeId: v.Id, Epoch: v.Epoch}}})
	l.do(&pb.Command{Op: &pb.Command_CloneVolume{CloneVolume: &pb.CloneVolume{Volume: volume, Snapshot: "s", Name: clone}}})
}

// originsAreWhole checks a clone with two ancestors, one of which spans many parts.
func (l *longAnswers) originsAreWhole() {
	l.clone("v", "w")
	l.clone("w", "x")
	os := l.ask(&pb.QueryRequest{Q: &pb.QueryRequest_Volume{Volume: "x"}, WithChunks: true, WithOrigins: true}).Origins
	if len(os) != 2 || os[0].Volume.GetName() != "w" || os[1].Volume.GetName() != "v" || len(os[0].Chunks) != 0 || len(os[1].Chunks) != 2*longChunks {
		l.t.Fatalf("%d origins of x", len(os))
	}
	for i, c := range os[1].Chunks {
		if c.Index != uint32(i) || len(c.Stores) != 1 {
			l.t.Fatalf("an origin: chunk %d is %v", i, c)
		}
	}
}

// listsAreWhole queries long lists of volumes, VMs and events. v and its clones are included.
func (l *longAnswers) listsAreWhole() {
	const many = 60
	t := l.t
	for i := range many {
		gone, there := fmt.Sprintf("gone-%d", i), fmt.Sprintf("there-%d", i)
		l.create(gone)
		l.do(&pb.Command{Op: &pb.Command_DeleteVolume{DeleteVolume: &pb.DeleteVolume{Volume: gone, KeepSeconds: 3600}}})
		l.create(there)
		l.do(&pb.Command{Op: &pb.Command_PutVm{PutVm: &pb.PutVM{Create: true, Vm: &pb.VM{Name: fmt.Sprintf("vm-%d", i), Cpus: 1, MemoryBytes: 1 << 30, Volume: there, Desired: "stopped", Append: strings.Repeat("a", 200)}}}})
	}
	if n := len(l.ask(&pb.QueryRequest{Q: &pb.QueryRequest_Volumes{Volumes: true}}).Volumes); n != many+3 {
		t.Errorf("%d volumes of %d", n, many+3)
	}
	if n := len(l.ask(&pb.QueryRequest{Q: &pb.QueryRequest_DeletedVolumes{DeletedVolumes: true}}).Volumes); n != many {
		t.Errorf("%d deleted volumes of %d", n, many)
	}
	if rep := l.ask(&pb.QueryRequest{Q: &pb.QueryRequest_Tenants{Tenants: true}, WithVolumes: true}); len(rep.Volumes) != 2*many+3 || rep.Pool == nil || rep.Volumes[many+3].DeletedUnixNs == 0 {
		t.Errorf("%d volumes of %d beside the pool", len(rep.Volumes), 2*many+3)
	}
	if n := len(l.ask(&pb.QueryRequest{Q: &pb.QueryRequest_Vms{Vms: true}}).Vms); n != many {
		t.Errorf("%d VMs of %d", n, many)
	}
	if n := len(l.ask(&pb.QueryRequest{Q: &pb.QueryRequest_Events{Events: &pb.Events{}}}).Events); n < 4*many {
		t.Errorf("%d events", n)
	}
}
