package state

import (
	"bytes"
	"testing"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

func clientsMark(generation, known uint64) *pb.Command {
	return commandOf(&pb.MarkClients{Host: "host-1", Generation: generation, Known: known})
}

func TestOlderRecordOfClientsIsRefused(t *testing.T) {
	c := withEras(t)
	c.ok(clientsMark(5, 0))
	c.ok(clientsMark(7, 6)) // generation 6 was saved, but never marked
	if stored := c.kv.Get([]byte(string(tMeta) + "clientshost-1")); !bytes.Equal(stored, []byte{7: 7}) {
		t.Errorf("the stored form is %x", stored)
	}
	wantKind(t, c.do(clientsMark(9, 5)), status.Conflict, "that its record lacks")
	c.ok(clientsMark(9, ClientsLost))
	wantKind(t, c.do(commandOf(&pb.MarkClients{Host: "unknown"})), status.NotFound, "not registered")
	if err := HostMay(c.kv, "host-2", clientsMark(1, ClientsLost), nil); status.Of(err) != status.Permission {
		t.Errorf("another host's mark: %v", err)
	}
}

// The host's disk has gone back with the metadata's, so the two agree.
func TestRevertedMetadataVouchesForNoRecordOfClients(t *testing.T) {
	c := withEras(t)
	c.ok(clientsMark(5, 0))
	reverted := c.snapshotOfDisks()
	c.lead(2)
	reverted.lead(3)
	reverted.ok(clientsMark(6, 5))
	if reverted.ok(storeSaw(Now(c.kv))); !ClientsInDoubt(reverted.kv, "host-1") {
		t.Error("the host is not asked for a mark")
	}
	wantKind(t, reverted.do(clientsMark(7, 6)), status.Conflict, "that its record lacks")
	if reverted.ok(clientsMark(7, ClientsLost)); ClientsInDoubt(reverted.kv, "host-1") {
		t.Error("the host is still asked for a mark")
	}
}
