// This file keeps the expiring records of requests, and with them idempotency keys.

package state

import (
	"bytes"
	"time"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// tRequest holds the records and their indexes. A record's name is its whole key.
//
//	K k owner 0 key(32)             pb.RequestRecord of an idempotency key
//	K l kind/name                   pb.RequestRecord of a lock
//	K n kind/name@snap 0 attempt    pb.RequestRecord of a name that a lock reserves
//	K o owner 0 expiry(8) key(32)   empty: an owner's idempotency keys, oldest first
//	K t expiry(8) record's name     its key in the index above, if it has one
const tRequest = 'K'

// Limits of requests' records.
const (
	RequestLease    = 30 * time.Second // an attempt that is not renewed for this long is abandoned
	MaxKeptResponse = 8 << 10          // bytes

	requestAge      = 24 * time.Hour
	maxOwnRequests  = 1000 // beyond this, the owner loses its oldest record that is not running
	requestHash     = 32   // bytes of a key or fingerprint, and at most of an attempt
	expiredPerSweep = 16   // each record is added with a sweep, so the sweeps keep up
)

func (a *apply) recordRequest(op *pb.RecordRequest) (*pb.Result, error) {
	if len(op.GetKey()) != requestHash || len(op.Fingerprint) != requestHash || !validAttempt(op.Attempt) || len(op.Response) > MaxKeptResponse {
		return nil, status.Errorf(status.Invalid, "a request's record needs a key, a fingerprint, an attempt, and a response of at most %d bytes", MaxKeptResponse)
	}
	name := key(tRequest, "k", a.cmd.Owner, "\x00", op.Key)
	r := a.liveRequest(name)
	switch {
	case r != nil && !bytes.Equal(r.Attempt, op.Attempt):
		r.Abandoned = !r.Finished && r.AliveClockNs <= a.clock
		return &pb.Result{Request: r}, nil
	case r.GetFinished(): // a late renewal
		return &pb.Result{}, nil
	case op.Release:
		a.dropRequest(name)
		return &pb.Result{}, nil
	case r == nil:
		if err := a.makeRoomForRequest(); err != nil {
			return nil, err
		}
		r = &pb.RequestRecord{Attempt: op.Attempt, Fingerprint: op.Fingerprint}
	}
	r.AliveClockNs, r.ExpiresClockNs = a.clock+int64(RequestLease), a.clock+int64(requestAge)
	r.Finished, r.Response = op.Finish, op.Response
	a.putRequest(name, r, key(tRequest, "o", a.cmd.Owner, "\x00", uint64(r.ExpiresClockNs), op.Key))
	return &pb.Result{}, nil
}

func validAttempt(attempt []byte) bool { return len(attempt) > 0 && len(attempt) <= requestHash }

// makeRoomForRequest keeps the command's owner below its limit. Nobody can displace another's keys.
func (a *apply) makeRoomForRequest() error {
	var names [][]byte
	a.kv.Scan(key(tRequest, "o", a.cmd.Owner, "\x00"), nil, func(k, _ []byte) bool {
		names = append(names, key(tRequest, "k", a.cmd.Owner, "\x00", k[len(k)-requestHash:]))
		return true
	})
	if len(names) < maxOwnRequests {
		return nil
	}
	for _, name := range names {
		if r := one[pb.RequestRecord](a.kv, name); r.GetFinished() || r.GetAliveClockNs() <= a.clock {
			a.dropRequest(name)
			return nil
		}
	}
	return status.Errorf(status.TooBig, "you have %d requests with an idempotency key in progress: wait for some of them", maxOwnRequests)
}

// liveRequest returns a record, or nil if there is none or it has expired.
func (a *apply) liveRequest(name []byte) *pb.RequestRecord {
	if r := one[pb.RequestRecord](a.kv, name); r != nil && r.ExpiresClockNs > a.clock {
		return r
	}
	return nil
}

// putRequest replaces a record, and drops some that have expired.
func (a *apply) putRequest(name []byte, r *pb.RequestRecord, ownerIndex []byte) {
	gone := [][]byte{name}
	a.kv.Scan(key(tRequest, "t"), nil, func(k, _ []byte) bool {
		if int64(u64(k[2:])) > a.clock {
			return false
		}
		gone = append(gone, bytes.Clone(k[10:]))
		return len(gone) <= expiredPerSweep
	})
	for _, name := range gone {
		a.dropRequest(name)
	}
	put(a.kv, name, r)
	a.kv.Set(key(tRequest, "t", uint64(r.ExpiresClockNs), name), ownerIndex)
	if len(ownerIndex) > 0 {
		a.kv.Set(ownerIndex, []byte{})
	}
}

func (a *apply) dropRequest(name []byte) {
	r := one[pb.RequestRecord](a.kv, name)
	if r == nil {
		return
	}
	byTime := key(tRequest, "t", uint64(r.ExpiresClockNs), name)
	if ownerIndex := a.kv.Get(byTime); len(ownerIndex) > 0 {
		a.kv.Delete(ownerIndex)
	}
	a.kv.Delete(byTime)
	a.kv.Delete(name)
}
