// This file records which disk a store is on, and which store replaces it.

package state

import (
	"bytes"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/ids"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

const maxDiskBytes = 8 << 10 // of an encoded pb.Disk

// describeStore records a store's disk, so that it can be named while its host is down, and its
// capacity, which rises when it grows.
func (a *apply) describeStore(op *pb.DescribeStore) (*pb.Result, error) {
	s := StoreByID(a.kv, op.GetStore())
	if s == nil {
		return nil, status.Errorf(status.NotFound, "there is no store %x: `cairn store ls` lists them", op.GetStore())
	}
	if n := proto.Size(op.Disk); n > maxDiskBytes {
		return nil, status.Errorf(status.TooBig, "the description of the disk of store %x has %d bytes, and the limit is %d", s.Id[:4], n, maxDiskBytes)
	}
	if op.CapacityBytes > s.CapacityBytes {
		a.event("store %x on host %s has grown from a capacity of %s to %s", s.Id[:4], s.Host, ids.FormatSize(s.CapacityBytes), ids.FormatSize(op.CapacityBytes))
		s.CapacityBytes = op.CapacityBytes
	}
	s.Disk = op.Disk
	a.setStore(s.Id, s)
	return &pb.Result{}, nil
}

// replaceStore retires a store, and names the preferred target for its replicas.
func (a *apply) replaceStore(s *pb.Store, successor []byte) (*pb.Result, error) {
	if next := StoreByID(a.kv, successor); next == nil || next.Retired || bytes.Equal(successor, s.Id) {
		return nil, status.Errorf(status.Conflict, "store %x cannot replace store %x: it must be another store, and in service", successor, s.Id[:4])
	}
	if !bytes.Equal(s.Successor, successor) {
		s.Retired, s.Successor = true, successor
		a.setStore(s.Id, s)
		a.event("store %x on host %s retired: store %x replaces it", s.Id[:4], s.Host, successor[:4])
	}
	return &pb.Result{}, nil
}

// taskStoreCalls is taskCalls for the methods whose request names a store.
var taskStoreCalls = map[string]right{"ShowStore": mayRead, "ScrubStore": mayRead, "ReleaseStore": mayAll}

// store checks the task's right to a store. Operators create tasks too, so the scope alone does not
// allow removing one: an administrator must have given it a successor.
func (r taskRights) store(id []byte, need right) error {
	listed := slices.ContainsFunc(r.t.Scope.GetStores(), func(s []byte) bool { return bytes.Equal(s, id) })
	if !listed || need > mayRead && len(StoreByID(r.kv, id).GetSuccessor()) == 0 {
		return r.refuse("do this with store %x", id)
	}
	return nil
}
