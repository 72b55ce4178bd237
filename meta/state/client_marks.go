// This file tells a host whether its record of NBD clients has gone back in time with its system disk. A client that
// the record lacks would count as a new one, and get whichever volume has the name by then.
//
// The host raises the record's generation for each new client, and stores it here. A restored state has
// missed some generations, so it cannot vouch for a host that has rebooted. After a revert of the state it
// vouches for none, because their disks may have gone back with it.

package state

import (
	"math"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// ClientsLost is a generation that no record has. A host claims to know it once it refuses unknown clients.
const ClientsLost = math.MaxUint64

// clientsKey holds the generation (8), and then one byte if a restore or a revert has happened since. It stays
// when the host is removed, because clients may still be waiting for a host of that name.
func clientsKey(host string) []byte { return key(tMeta, clientsPrefix, host) }

const clientsPrefix = "clients"

// ClientsInDoubt reports whether a host has yet to mark its clients after a restore or a revert.
func ClientsInDoubt(kv KV, host string) bool { return len(kv.Get(clientsKey(host))) > 8 }

func (a *apply) markClients(op *pb.MarkClients) (*pb.Result, error) {
	if HostByName(a.kv, op.Host) == nil {
		return nil, status.Errorf(status.NotFound, "host %q is not registered", op.Host)
	}
	k := clientsKey(op.Host)
	if op.Known != ClientsLost && (op.Known < u64(a.kv.Get(k)) || op.Rebooted && ClientsInDoubt(a.kv, op.Host)) {
		return nil, status.Errorf(status.Conflict, "host %s may have had NBD clients that its record lacks", op.Host)
	}
	a.kv.Set(k, put64(op.Generation))
	return &pb.Result{}, nil
}

// doubtClients raises the marks of all hosts to at least a generation, and asks for new ones.
func (a *apply) doubtClients(generation uint64) {
	if FormatOf(a.kv) < RevertFormat {
		return
	}
	for _, h := range Hosts(a.kv) {
		k := clientsKey(h.Name)
		a.kv.Set(k, append(put64(max(u64(a.kv.Get(k)), generation)), 1))
	}
}
