// This file turns state changes into notifications for watchers.

package state

import (
	"bytes"

	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/proto/pb"
)

// Hint returns the notification for a changed key-value pair, or nil if there is none. A volume
// that only gained chunks, changed their charges or was compared causes none, because its holder knows.
func Hint(k, old, val []byte) *pb.Change {
	gone := val == nil
	switch k[0] {
	case tVolume:
		if old != nil && !gone && onlyChunks(old, val) {
			return nil
		}
		return &pb.Change{What: &pb.Change_Volume{Volume: u64(k[1:])}, Gone: gone}
	case tHost:
		return &pb.Change{What: &pb.Change_Host{Host: string(k[1:])}, Gone: gone}
	case tStore:
		return &pb.Change{What: &pb.Change_Store{Store: bytes.Clone(k[1:])}, Gone: gone}
	case tVM:
		return &pb.Change{What: &pb.Change_Vm{Vm: string(k[1:])}, Gone: gone}
	case tTask:
		if old != nil && !gone && onlyProgress(old, val) {
			return nil
		}
		return &pb.Change{What: &pb.Change_Task{Task: u64(k[1:])}, Gone: gone}
	case tEvent:
		if gone { // evicted from the log
			return nil
		}
		return &pb.Change{What: &pb.Change_Event{Event: u64(k[1:])}}
	case tOrphan:
		if gone {
			return nil
		}
		return &pb.Change{What: &pb.Change_Waste{Waste: bytes.Clone(k[1:17])}}
	case tMeta:
		if string(k[1:]) == qosChanges {
			return &pb.Change{What: &pb.Change_Volume{}} // id 0 stands for all
		}
		if host, is := bytes.CutPrefix(k[1:], []byte(clientsPrefix)); is {
			return &pb.Change{What: &pb.Change_Host{Host: string(host)}}
		}
	case tTenant:
		return &pb.Change{What: &pb.Change_Tenant{Tenant: string(k[1:])}, Gone: gone}
	}
	return nil
}

func onlyChunks(old, val []byte) bool {
	var a, b pb.Volume
	decode(old, &a)
	decode(val, &b)
	a.ChunkCount, a.EmptyRuns, a.ChargeSequence = b.ChunkCount, b.EmptyRuns, b.ChargeSequence
	a.Comparison = b.Comparison
	return proto.Equal(&a, &b)
}
