// This file implements raft.FSM on top of Badger.

package server

import (
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/dgraph-io/badger/v4"
	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/proto"

	"github.com/cairnstore/cairn/internal/allowance"
	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
	"github.com/cairnstore/cairn/proto/status"
)

// keyMark holds the applied index (8), the state hash (8) and a dirty flag (1). It is written in
// the transaction of every batch and is not part of the hash.
var keyMark = []byte{0, 'm'}

// fsm keeps the state in Badger, as a rebuildable cache of the raft log that is written without
// sync. A batch of entries is one transaction that also advances the applied index, and entries at
// or below that index are skipped. If the directory is suspect in any way, it is wiped and rebuilt
// from raft's snapshot and log.
type fsm struct {
	dir   string
	table int64    // memtable size in bytes
	lock  *os.File // flock next to dir, so that no other process opens this state

	secret []byte // if set, wipe encrypts the new database with it

	// ending is above 0 while a goroutine waits to lock swap for writing. Long reads (snapshots and
	// backups) then abort.
	ending atomic.Int32
	// swap is read-locked to read db outside of a batch, and write-locked while db is replaced.
	// Lock order: mu before swap. A read does not wait for a batch that is being applied, because
	// none of its commands has been acknowledged yet. half is write-locked while a batch is written
	// in more than one transaction, and read-locked while a view is opened.
	swap   sync.RWMutex
	half   sync.RWMutex
	db     *badger.DB
	broken bool // db is closed, or a restore failed partway and only another one may follow

	knows uint32                 // the newest state version that this binary supports
	fatal func(error)            // stops the node
	room  func() error           // fails if a restore must stop for lack of space; may be nil
	mine  func(term uint64) bool // reports whether this node leads in a term; may be nil
	newer atomic.Bool            // the cluster uses a newer state version: nothing is applied, read or snapshotted any more

	diverged atomic.Bool // the state is not the majority's: it is neither served nor snapshotted any more

	mu      sync.RWMutex // guards all below; held for writing while a batch is applied
	applied uint64
	hash    uint64
	words   uint64 // the part of hash that is state.HashWords of all pairs
	format  uint32 // the state version in use

	news  changeRing // recent changes, for watchers
	clock clock      // cluster time as of the last applied entry
	boot  func() time.Duration

	auditAt, auditHash uint64 // index of the last applied audit entry, and the hash at that point
}

var _ raft.BatchingFSM = (*fsm)(nil)

// halt aborts current and future long reads, because the node is shutting down.
func (f *fsm) halt() { f.ending.Add(1) }

// lockAll write-locks mu and swap. The returned function unlocks both.
func (f *fsm) lockAll() (free func()) {
	f.mu.Lock()
	f.ending.Add(1)
	f.swap.Lock()
	f.ending.Add(-1)
	return func() { f.swap.Unlock(); f.mu.Unlock() }
}

// at returns the applied index, and the state hash at that index in the form that nodes compare.
func (f *fsm) at() (applied, hash uint64) {
	f.mu.RLock()
	defer f.mu.RUnlock()
	return f.applied, f.compared()
}

// compared returns the hash that must be equal on all nodes. From state.WordlessFormat on, it
// excludes the message texts of results and events.
func (f *fsm) compared() uint64 {
	if f.format >= state.WordlessFormat {
		return f.hash - f.words
	}
	return f.hash
}

// read runs fn over the applied state.
func (f *fsm) read(fn func(kv state.KV)) error {
	f.swap.RLock()
	defer f.swap.RUnlock()
	if f.broken || f.newer.Load() {
		return errRestoring
	}
	f.half.RLock()
	kv := newView(f.db)
	f.half.RUnlock()
	defer kv.close()
	fn(kv)
	if kv.err != nil {
		return status.Errorf(status.IO, "reading the metadata state: %w", kv.err)
	}
	return nil
}

var errRestoring = status.New(status.Unavailable, "the metadata state is being restored: retry")

// Apply implements raft.FSM.
func (f *fsm) Apply(l *raft.Log) any { return f.ApplyBatch([]*raft.Log{l})[0] }

// ApplyBatch implements raft.BatchingFSM. It panics if the state cannot be read or written, because
// this node must not continue with a diverged state. The next start rebuilds it.
func (f *fsm) ApplyBatch(logs []*raft.Log) []any {
	f.awaitDescriptors(logs)
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.broken {
		panic("the metadata state is partly restored: the next start rebuilds it")
	}
	if f.newer.Load() {
		return make([]any, len(logs))
	}
	out := make([]any, 0, len(logs))
	for len(logs) > 0 { // split the batch after each audit entry, at which the hash is recorded
		n, cmds := 0, make([]*pb.Command, 0, len(logs))
		audit := false
		for n < len(logs) && !audit {
			cmd := commandOf(logs[n])
			if to := cmd.GetHousekeeping().GetFormat(); to > f.knows {
				f.outdated(to)
				return make([]any, len(out)+len(logs))
			}
			audit = cmd.GetHousekeeping().GetAudit()
			cmds = append(cmds, cmd)
			n++
		}
		out = append(out, f.applyPart(logs[:n], cmds)...)
		if audit && f.applied == logs[n-1].Index {
			f.auditAt, f.auditHash = f.applied, f.compared()
		}
		logs = logs[n:]
	}
	return out
}

// awaitDescriptors holds back entries that were stored before the process ran out of file descriptors,
// because they may fill the memtable. A leader's own entries are few, and their callers are waiting.
func (f *fsm) awaitDescriptors(logs []*raft.Log) {
	if f.mine == nil || len(logs) == 0 || f.mine(logs[0].Term) { // the first: a replay outside raft
		return
	}
	for allowance.CheckDescriptors() != nil && f.ending.Load() == 0 {
		time.Sleep(descriptorPoll)
	}
}

const descriptorPoll = 100 * time.Millisecond

// commandOf decodes a log entry. It returns nil for raft's own entries.
func commandOf(l *raft.Log) *pb.Command {
	if l.Type != raft.LogCommand {
		return nil
	}
	cmd := &pb.Command{}
	if err := proto.Unmarshal(l.Data, cmd); err != nil {
		panic(fmt.Sprintf("cannot decode metadata log entry %d: %v", l.Index, err))
	}
	return cmd
}

func (f *fsm) applyPart(logs []*raft.Log, cmds []*pb.Command) []any {
	kv := newView(f.db)
	defer kv.close()
	over := state.NewOverlay(kv)
	out := make([]any, len(logs))
	last := f.applied
	for i, l := range logs {
		if l.Index <= f.applied {
			continue
		}
		last = l.Index
		if cmds[i] != nil {
			out[i] = applyWithEvents(over, cmds[i])
		}
	}
	byKey := map[string]*pb.Change{}
	words := f.words
	hash := f.hash + over.Sum(func(k, old, val []byte) {
		words += state.HashWords(k, val) - state.HashWords(k, old)
		if c := state.Hint(k, old, val); c != nil {
			byKey[string(k)] = c
		}
	})
	changes := make([]*pb.Change, 0, len(byKey))
	for _, k := range slices.Sorted(maps.Keys(byKey)) { // keeps events in chronological order
		changes = append(changes, byKey[k])
	}
	format := state.FormatOf(over)
	if kv.err != nil {
		panic(fmt.Sprintf("reading the metadata state: %v", kv.err))
	}
	if err := f.commit(over, last, hash); err != nil {
		panic(fmt.Sprintf("writing the metadata state: %v", err))
	}
	f.applied, f.hash, f.words, f.format = last, hash, words, format
	f.news.add(last, changes)
	f.clock.applied(state.Clock(over), state.Offset(over), f.mine != nil && f.mine(logs[len(logs)-1].Term), f.boot())
	return out
}

// outdated stops a node that cannot apply the next entry. Its state stays as it was before that
// entry, so a newer binary can continue from there.
func (f *fsm) outdated(used uint32) {
	if !f.newer.Swap(true) && f.fatal != nil {
		f.fatal(tooNew(used, f.knows))
	}
}

// audit returns the index of the last applied audit entry, and the state hash at that point.
func (f *fsm) audit() (index, hash uint64) {
	f.mu.RLock()
	defer f.mu.RUnlock()
	return f.auditAt, f.auditHash
}

func (f *fsm) auditIndex() uint64 { i, _ := f.audit(); return i }

// appliedIn returns the applied index of a view.
func appliedIn(kv state.KV) uint64 {
	if m := kv.Get(keyMark); len(m) >= 8 {
		return binary.BigEndian.Uint64(m)
	}
	return 0
}

func mark(applied, hash uint64, dirty byte) []byte {
	b := binary.BigEndian.AppendUint64(nil, applied)
	return append(binary.BigEndian.AppendUint64(b, hash), dirty)
}

// commit writes a batch in one transaction. A batch that is too large is written in several,
// between a dirty and a clean mark. A crash in between leaves the dirty mark, and the next start
// rebuilds the state.
func (f *fsm) commit(over *state.Overlay, applied, hash uint64) error {
	db := f.db
	txn := db.NewTransaction(true)
	err := over.Changes(func(k, v []byte) error { return apply1(txn, k, v) })
	if err == nil {
		err = txn.Set(keyMark, mark(applied, hash, 0))
	}
	if err == nil {
		return txn.Commit()
	}
	txn.Discard()
	if !errors.Is(err, badger.ErrTxnTooBig) {
		return err
	}
	f.half.Lock()
	defer f.half.Unlock()
	if err := setMark(db, mark(0, 0, 1)); err != nil {
		return err
	}
	wb := db.NewWriteBatch()
	defer wb.Cancel()
	if err := over.Changes(func(k, v []byte) error { return apply1(wb, k, v) }); err != nil {
		return err
	}
	if err := wb.Flush(); err != nil {
		return err
	}
	return setMark(db, mark(applied, hash, 0))
}

func apply1(w interface {
	Set(k, v []byte) error
	Delete(k []byte) error
}, k, v []byte) error {
	if v == nil {
		return w.Delete(k)
	}
	return w.Set(k, v)
}

func setMark(db *badger.DB, m []byte) error {
	return db.Update(func(txn *badger.Txn) error { return txn.Set(keyMark, m) })
}
