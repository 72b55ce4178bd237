package state

import (
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// This file detects stores that were restored from an older copy. A store's mark records its known
// progress: an LSN that was durable in its current run (see Runs in chunk/store). Marks exist from
// state version 6 on, in a table in addition to those in schema.go:
//
//	M id(16)   pb.StoreMark
const tMark = 'M'

// MaxMarks is the most stores that one command can mark.
const MaxMarks = 4096

// MarkOf returns the mark of a store, or nil.
func MarkOf(kv KV, store []byte) *pb.StoreMark { return one[pb.StoreMark](kv, key(tMark, store)) }

// Behind reports whether m is newer than the known mark.
func Behind(known, m *pb.StoreMark) bool {
	return known == nil || known.Run == m.Run && known.Lsn < m.Lsn
}

// markStores records the progress of stores. It ignores a mark from an earlier run, which has
// arrived late.
func (a *apply) markStores(marks []*pb.StoreMark) (*pb.Result, error) {
	if len(marks) > MaxMarks {
		return nil, status.Errorf(status.Invalid, "cannot mark %d stores at once: the limit is %d", len(marks), MaxMarks)
	}
	for _, m := range marks {
		if m.Run != 0 && StoreByID(a.kv, m.Store) != nil && Behind(MarkOf(a.kv, m.Store), m) {
			put(a.kv, key(tMark, m.Store), m)
		}
	}
	return &pb.Result{}, nil
}

// maybeOlder refuses a store that may be an older copy of the known one, because its disk was
// restored or duplicated. Such a store is admitted with a higher incarnation, so that none of its
// data is trusted.
func (a *apply) maybeOlder(old *pb.Store, op *pb.RegisterStore) error {
	s, runs := op.Store, op.Runs
	if old == nil {
		return nil
	}
	told := runs.GetNext() != 0
	if told && s.Incarnation < old.Incarnation {
		return status.Errorf(status.Conflict, "store %x reports incarnation %d but was already at %d: it is an older copy and needs a new incarnation", s.Id[:4], s.Incarnation, old.Incarnation)
	}
	if s.Life == 0 || old.Incarnation != s.Incarnation {
		return nil
	}
	if old.Host != s.Host { // it may lack writes that were made on its previous host
		return status.Errorf(status.Conflict, "store %x moved from host %s to host %s: it may be an older copy and needs a new incarnation", s.Id[:4], old.Host, s.Host)
	}
	m := MarkOf(a.kv, s.Id)
	if told && m != nil && (m.Run != runs.Next || m.Lsn > 0) {
		return checkReachesMark(s, runs, m)
	}
	// There is no mark, or only one from a run that never served. A store registers each time it is
	// opened, before it serves, so the same store never reports the same open count twice.
	if s.Life <= old.Life {
		return status.Errorf(status.Conflict, "store %x reports open count %d, but %d was already registered: it is an older copy and needs a new incarnation", s.Id[:4], s.Life, old.Life)
	}
	return nil
}

// checkReachesMark refuses a store whose log does not reach its mark.
func checkReachesMark(s *pb.Store, runs *pb.StoreRuns, m *pb.StoreMark) error {
	switch {
	case m.Run == runs.Last && runs.End >= m.Lsn:
		return nil
	case m.Run == runs.Last:
		return status.Errorf(status.Conflict, "the log of store %x ends at %d but was durable up to %d: it is an older copy and needs a new incarnation", s.Id[:4], runs.End, m.Lsn)
	}
	return status.Errorf(status.Conflict, "store %x has no record of the run in which it was last seen: it is an older copy and needs a new incarnation", s.Id[:4])
}

// newRun records the run that begins with a registration. A registration without a run leaves no
// mark, and the store is then judged by its open count.
func (a *apply) newRun(op *pb.RegisterStore) {
	if run := op.Runs.GetNext(); run != 0 {
		put(a.kv, key(tMark, op.Store.Id), &pb.StoreMark{Store: op.Store.Id, Run: run})
	} else {
		a.kv.Delete(key(tMark, op.Store.Id))
	}
}
