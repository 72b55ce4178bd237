// This file implements the locks of conditional requests. Such a request checks its object and then
// acts on it by name, so the name must not pass to another object in between.

package state

import (
	"bytes"
	"cmp"

	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// reservedNamesFormat is the state version from which a lock reserves its object's name.
const reservedNamesFormat = 9

func lockKey(op *pb.LockObject) []byte { return key(tRequest, "l", op.Kind, "/", op.Name) }

func reservationsOf(kind, name string) []byte { return key(tRequest, "n", kind, "/", name, "@") }

func reservationKey(op *pb.LockObject) []byte {
	return append(reservationsOf(op.Kind, op.Name), op.Snapshot+"\x00"+string(op.Attempt)...)
}

func (a *apply) lockObject(op *pb.LockObject) (*pb.Result, error) {
	if !validAttempt(op.GetAttempt()) || len(op.Kind)+len(op.Name)+len(op.Snapshot) > 4*maxNameBytes {
		return nil, status.Errorf(status.Invalid, "a lock needs an attempt, and a name of at most %d bytes", 4*maxNameBytes)
	}
	var records [][]byte
	if !op.Shared {
		if r := a.liveRequest(lockKey(op)); r != nil && !bytes.Equal(r.Attempt, op.Attempt) {
			return nil, status.Errorf(status.Held, "another conditional request is changing %s %s: retry when it has finished", op.Kind, op.Name)
		}
		records = append(records, lockKey(op))
	}
	if FormatOf(a.kv) >= reservedNamesFormat {
		records = append(records, reservationKey(op))
	}
	for _, name := range records {
		if op.Release {
			a.dropRequest(name)
		} else {
			a.putRequest(name, &pb.RequestRecord{Attempt: op.Attempt, ExpiresClockNs: a.clock + int64(RequestLease)}, []byte{})
		}
	}
	return &pb.Result{}, nil
}

// checkNameFree refuses a reserved name, unless the object that is stored under it already has it.
func (a *apply) checkNameFree(kind, name string, has bool) error {
	if has {
		return nil
	}
	return a.checkNotReserved(reservationsOf(kind, name), kind+" "+name)
}

// checkVolumeNamesFree is checkNameFree for new volumes, and for the tenant that they may create.
func (a *apply) checkVolumeNamesFree(tenant string, names []string) error {
	if !hasPrefix(a.kv, key(tRequest, "n")) {
		return nil
	}
	err := a.checkNameFree("tenant", tenant, a.kv.Get(key(tTenant, tenant)) != nil)
	for _, name := range names {
		err = cmp.Or(err, a.checkNameFree("volume", name, a.kv.Get(key(tName, name)) != nil))
	}
	return err
}

// checkSnapshotNameFree is checkNameFree for a new snapshot of a volume or VM.
func (a *apply) checkSnapshotNameFree(kind, name, snapshot string) error {
	return a.checkNotReserved(append(reservationsOf(kind, name), snapshot+"\x00"...), "snapshot "+name+"@"+snapshot)
}

func (a *apply) checkNotReserved(prefix []byte, what string) error {
	for _, r := range all[pb.RequestRecord](a.kv, prefix, nil, 0) {
		if r.ExpiresClockNs > a.clock {
			return status.Errorf(status.Held, "a conditional request for the former %s is still running: retry when it has finished, or choose another name", what)
		}
	}
	return nil
}

// lock lets a tenant's users lock only their own objects. An attempt keeps control of its lock after
// it has removed or renamed the object.
func (s scope) lock(op *pb.LockObject) error {
	check := map[string]func(string) error{"volume": s.volume, "VM": s.vm, "policy": s.policy}[op.GetKind()]
	if check == nil {
		return s.adminOnly("this")
	}
	if r := one[pb.RequestRecord](s.kv, lockKey(op)); r != nil && bytes.Equal(r.Attempt, op.Attempt) || s.kv.Get(reservationKey(op)) != nil {
		return nil
	}
	return check(op.Name)
}
