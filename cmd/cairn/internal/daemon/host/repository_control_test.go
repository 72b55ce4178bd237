package host

import (
	"bytes"
	"crypto/rand"
	"testing"

	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/pb"
)

func TestRelayedOutputFillsTheBuffersOfGRPC(t *testing.T) {
	want := make([]byte, 1<<20)
	_, _ = rand.Read(want) // it never fails
	var sent []*pb.RepositoryReply
	if err := relayOutput(bytes.NewReader(want), func(r *pb.RepositoryReply) error { sent = append(sent, r); return nil }); err != nil {
		t.Fatal(err)
	}
	var got []byte
	cleared := 0
	for _, r := range sent {
		got = append(got, r.Output...)
		cleared += cap(*mem.DefaultBufferPool().Get(proto.Size(r)))
	}
	if !bytes.Equal(got, want) {
		t.Error("the output was changed")
	}
	if cleared > 2*len(want) {
		t.Errorf("gRPC clears %d bytes to send %d", cleared, len(want))
	}
}
