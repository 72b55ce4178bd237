// This file has the leader's periodic tasks that record store progress and add missing replicas.

package leader

import (
	"bytes"
	"slices"
	"time"

	"github.com/cairnstore/cairn/meta/state"
	"github.com/cairnstore/cairn/proto/pb"
)

// MarkEvery is the interval at which busy stores' marks are saved, so a mark is at most that old
// plus one heartbeat. A mark cannot reveal that an older copy of a store lacks writes from that
// last interval before its host died. Idle stores cause no log entries.
const MarkEvery = 10 * time.Second

// SaveMarks commits the stores' progress from their latest heartbeats, and forgets removed volumes.
func (t *Term) SaveMarks(now time.Duration) error {
	marks := t.marks()
	err := t.cfg.State.Read(func(kv state.KV) {
		t.forgetRemoved(kv, now)
		marks = slices.DeleteFunc(marks, func(m *pb.StoreMark) bool { return !state.Behind(state.MarkOf(kv, m.Store), m) })
	})
	for batch := range slices.Chunk(marks, state.MaxMarks) {
		if err == nil {
			err = t.propose(&pb.Housekeeping{Marks: batch})
		}
	}
	return err
}

func (t *Term) propose(op *pb.Housekeeping) error {
	_, err := t.cfg.Log.Commit(&pb.Command{Who: Name, Op: &pb.Command_Housekeeping{Housekeeping: op}})
	return err
}

// marks returns the progress that hosts have reported for their stores.
func (t *Term) marks() (out []*pb.StoreMark) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, b := range t.hosts {
		for _, u := range b.usage {
			if u.Run != 0 {
				out = append(out, &pb.StoreMark{Store: u.Store, Run: u.Run, Lsn: u.Lsn})
			}
		}
	}
	slices.SortFunc(out, func(a, b *pb.StoreMark) int { return bytes.Compare(a.Store, b.Store) })
	return out
}

const copiesAtOnce = 64 // volumes examined per step

// MoreCopies raises the replica count of volumes that were created with fewer replicas than they
// want, once enough failure domains have a store that is up. Each call examines the next batch of
// such volumes.
func (t *Term) MoreCopies(now time.Duration) error {
	op := &pb.Housekeeping{}
	cmd := &pb.Command{Who: Name, Op: &pb.Command_Housekeeping{Housekeeping: op}}
	err := t.cfg.State.Read(func(kv state.KV) {
		cmd.CreditBytes = t.credit(kv, cmd, now)
		domains := map[string]int{} // cached by label, which most volumes share
		vs := state.Wanting(kv, t.wanting, copiesAtOnce)
		for _, v := range vs {
			if _, counted := domains[v.Domain]; !counted {
				domains[v.Domain] = t.domainsUp(kv, v.Domain, now)
			}
			if m := state.MoreCopies(kv, v, domains[v.Domain], cmd.CreditBytes); m != nil {
				op.MoreCopies = append(op.MoreCopies, m)
			}
		}
		if t.wanting = 0; len(vs) == copiesAtOnce {
			t.wanting = vs[len(vs)-1].Id
		}
	})
	if err != nil || len(op.MoreCopies) == 0 {
		return err
	}
	_, err = t.cfg.Log.Commit(cmd)
	return err
}

// domainsUp counts the failure domains with a store that is up.
func (t *Term) domainsUp(kv state.KV, label string, now time.Duration) int {
	seen := map[string]bool{}
	for _, st := range t.storeViews(kv, &pb.Volume{Domain: label}, now) {
		if st.Up && !st.Drained {
			seen[st.Domain] = true
		}
	}
	return len(seen)
}
