package gateway

import (
	"slices"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
)

// The leader also grants a writer its own snapshots. Nothing would renew such a grant, and once its
// signer was replaced, the stores would refuse the writer.
func TestWriterWithoutOriginsPresentsOnlyItsWriteGrant(t *testing.T) {
	write, read := &pb.Grant{VolumeId: 1, Epoch: 3}, &pb.Grant{VolumeId: 1, Layer: 2}
	writer, view := &granted{}, &granted{view: true}
	writer.mayWrite(write)
	writer.mayRead(&pb.QueryReply{Origins: []*pb.OriginState{{}}, Grants: []*pb.Grant{{VolumeId: 9, Layer: 1}}})
	for _, x := range []*granted{writer, view} { // the clone has been flattened
		x.mayRead(&pb.QueryReply{Grants: []*pb.Grant{read}})
	}
	if !slices.Equal(writer.all(), []*pb.Grant{write}) || !slices.Equal(view.all(), []*pb.Grant{read}) {
		t.Errorf("the writer presents %v, and the view %v", writer.all(), view.all())
	}
}

// The leader renews the grants that a query presents, and adds the current ones. If they piled up,
// the handshake would have no room for the write grant.
func TestReadGrantsDoNotPileUp(t *testing.T) {
	x := &granted{}
	for layer := range uint32(100) {
		x.mayRead(&pb.QueryReply{Origins: []*pb.OriginState{{}}, Grants: append(x.all(), &pb.Grant{VolumeId: 9, Layer: 1}, &pb.Grant{VolumeId: 1, Layer: layer})})
	}
	if all := x.all(); len(all) != 2 || all[0].Layer != 99 || all[1].VolumeId != 9 {
		t.Errorf("the clone presents %v", all)
	}
}
